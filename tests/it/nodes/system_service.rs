//! `gpuvine service`: the installed service works, for root and for other users of the machine.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::path::Path;
use std::process::Output;

use crate::live::mesh::PATIENCE;
use tokio::net::UnixDatagram;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::{call, code, program, skipped, text};

/// A simulated machine with its own /etc, /run and /var/lib. All users can execute the program, and
/// `systemctl` does nothing.
struct Machine {
    root: tempfile::TempDir,
}

/// `$0` is the machine's folder, `$1` the program.
const ENTER: &str = "for place in etc run usr/local/bin var/lib
    do mount --bind \"$0/$place\" \"/$place\"; done
    mount --bind \"$1\" /run/program; shift; export PATH=\"/run/bin:$PATH\"; exec \"$@\"";

impl Machine {
    /// `None` without root.
    fn new() -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let root = tempfile::tempdir().unwrap();
        let place = |name: &str| root.path().join(name);
        for folder in ["etc/systemd/system", "run/bin", "usr/local/bin", "var/lib"] {
            fs::create_dir_all(place(folder)).unwrap();
        }
        for file in ["group", "ld.so.cache", "nsswitch.conf", "passwd"] {
            if Path::new("/etc").join(file).exists() {
                fs::copy(Path::new("/etc").join(file), place("etc").join(file)).unwrap();
            }
        }
        let mut passwd = fs::File::options().append(true).open(place("etc/passwd")).unwrap();
        passwd.write_all(b"ada:x:61001:61001::/:/bin/sh\nbob:x:61002:61002::/:/bin/sh\n").unwrap();
        fs::write(place("run/program"), "").unwrap();
        symlink("/bin/true", place("run/bin/systemctl")).unwrap();
        if !Path::new("/usr/bin/systemd-sysusers").exists() {
            symlink("/bin/true", place("run/bin/systemd-sysusers")).unwrap();
            let mut group = fs::File::options().append(true).open(place("etc/group")).unwrap();
            group.write_all(b"lab:x:61000:\n").unwrap();
        }
        Some(Self { root })
    }

    /// A command on this machine.
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", ENTER]).arg(self.root.path()).arg(program().path);
        command.args(arguments).env("HOME", "/").env_remove("XDG_RUNTIME_DIR").kill_on_drop(true);
        command
    }

    /// Runs `gpuvine` as root.
    async fn root(&self, arguments: &[&str]) -> Output {
        call(&mut self.command(&[&["/run/program"], arguments].concat()), b"").await.unwrap()
    }

    /// Runs `gpuvine` as another user who is in this group.
    async fn user(&self, uid: &str, gid: &str, arguments: &[&str]) -> Output {
        let (uid, gid) = (format!("--reuid={uid}"), format!("--groups={gid}"));
        let user = ["setpriv", &uid, "--regid=61001", &gid, "/run/program"];
        call(&mut self.command(&[&user, arguments].concat()), b"").await.unwrap()
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.root.path().join(path)).unwrap()
    }
}

/// Before the fix, `gpuvine init` as root and the service used different folders, and only root
/// could submit jobs.
#[deadline::test]
#[ignore = "slow"]
async fn members_of_the_services_group_submit_as_themselves() {
    let Some(machine) = Machine::new() else {
        skipped("a test of the service: only root can test it with other users");
        return;
    };
    let installed = machine.root(&["service", "install", "--group", "lab"]).await;
    assert_eq!(code(&installed), 0, "{}", text(&installed.stderr));
    assert!(text(&installed.stdout).contains("systemctl start gpuvine"));
    assert_eq!(code(&machine.root(&["init"]).await), 0);
    let settings = "listen = ['/ip4/127.0.0.1/tcp/0']\nmdns = false\ngpus = 'none'\n";
    fs::write(machine.root.path().join("var/lib/gpuvine/config.toml"), settings).unwrap();

    // Start the daemon as systemd would.
    let unit = machine.read("etc/systemd/system/gpuvine.service");
    let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).unwrap();
    let groups = machine.read("etc/group");
    let group = groups.lines().find(|line| line.starts_with("lab:")).unwrap();
    let gid = group.split(':').nth(2).unwrap();
    assert_eq!(value("Group="), "lab");
    let systemd = UnixDatagram::bind(machine.root.path().join("run/notify")).unwrap();
    let start = format!("exec {}", value("ExecStart="));
    let group = format!("--regid={gid}");
    let mut daemon = machine.command(&["setpriv", &group, "--clear-groups", "sh", "-c", &start]);
    let mut daemon = daemon.env("NOTIFY_SOCKET", "/run/notify").spawn().unwrap();
    let mut told = [0; 16];
    let len = timeout(PATIENCE, systemd.recv(&mut told)).await.unwrap().unwrap();
    assert_eq!(&told[..len], b"READY=1");

    let run = machine.user("61001", gid, &["run", "-q", "-G0", "--", "echo", "hi"]).await;
    assert_eq!((code(&run), text(&run.stdout).as_str()), (0, "hi\n"), "{}", text(&run.stderr));
    let jobs = machine.root(&["jobs", "--json"]).await;
    let jobs: serde_json::Value = serde_json::from_slice(&jobs.stdout).unwrap();
    assert_eq!(jobs[0]["owner"], "ada");
    let job = jobs[0]["id"].as_str().unwrap();
    for (uid, gid, arguments, exit, told) in [
        ("61002", gid, &["cancel", job][..], 1, "belongs to ada"),
        ("61002", gid, &["logs", job], 1, "belongs to ada"),
        ("61002", gid, &["leave"], 1, "only root and the daemon's own user"),
        ("61002", "61002", &["status"], 3, "no permission to use the daemon's socket"),
        ("61002", "61002", &["jobs"], 3, "usermod -aG lab"),
        ("61001", gid, &["cancel", job], 0, ""),
    ] {
        let output = machine.user(uid, gid, arguments).await;
        let text = text(&output.stderr);
        assert!(code(&output) == exit && text.contains(told), "{arguments:?}: {text}");
    }
    // The daemon, which is root, brings the results of detached jobs as files of their user.
    let members = groups.replace(&format!("lab:x:{gid}:"), &format!("lab:x:{gid}:ada"));
    fs::write(machine.root.path().join("etc/group"), members).unwrap();
    let folder = machine.root.path().join("run/ada");
    fs::create_dir(&folder).unwrap();
    chown(&folder, Some(61001), Some(61001)).unwrap();
    let script = "cd /run/ada && /run/program run -d -G0 --name it --out new -- sh -c 'echo x > new' \
                  && /run/program wait it";
    let lab = format!("--groups={gid}");
    let ada = ["setpriv", "--reuid=61001", "--regid=61001", &lab, "sh", "-c", script];
    let waited = call(&mut machine.command(&ada), b"").await.unwrap();
    assert!(text(&waited.stdout).contains("received 1 file"), "{waited:?}");
    let (new, content) = (folder.join("new"), fs::read_to_string(folder.join("new")).unwrap());
    let owner = (fs::metadata(&new).unwrap().uid(), fs::metadata(&new).unwrap().gid());
    assert_eq!((owner, content.as_str()), ((61001, 61001), "x\n"));
    assert_eq!(code(&machine.root(&["leave"]).await), 0);
    assert!(timeout(PATIENCE, daemon.wait()).await.unwrap().unwrap().success());
    assert_eq!(code(&machine.root(&["service", "uninstall"]).await), 0);
    assert!(!machine.root.path().join("etc/systemd/system/gpuvine.service").exists());
}

#[deadline::test]
async fn a_user_installs_a_service_of_their_own() {
    let home = tempfile::tempdir().unwrap();
    symlink("/bin/true", home.path().join("systemctl")).unwrap();
    let gpuvine = async |arguments: &[&str]| {
        let mut command = program().command();
        command.arg("service").args(arguments).env("HOME", home.path()).env("PATH", home.path());
        call(&mut command, b"").await.unwrap()
    };
    let installed = gpuvine(&["install", "--user"]).await;
    assert_eq!(code(&installed), 0, "{}", text(&installed.stderr));
    let unit = home.path().join(".config/systemd/user/gpuvine.service");
    assert!(unit.exists() && text(&installed.stdout).contains(unit.to_str().unwrap()));
    assert_eq!(code(&gpuvine(&["uninstall", "--user"]).await), 0);
    assert!(!unit.exists());
    let missing = gpuvine(&["uninstall", "--user"]).await;
    assert!(code(&missing) == 2 && text(&missing.stderr).contains("not installed"));
}

/// systemd ignores settings that it does not understand, and mentions them only in its log.
#[deadline::test]
async fn systemd_understands_the_units() {
    let folder = tempfile::tempdir().unwrap();
    for kind in [&["--group", "root"][..], &["--user"]] {
        let mut print = program().command();
        let printed = call(print.args(["service", "install", "--print"]).args(kind), b"").await;
        let unit = folder.path().join("gpuvine.service");
        fs::write(&unit, printed.unwrap().stdout).unwrap();
        let mut verify = Command::new("systemd-analyze");
        let Ok(verified) = call(verify.args(["verify", "--man=no"]).arg(&unit), b"").await else {
            skipped("a test of the units: there is no systemd-analyze");
            return;
        };
        let told = text(&verified.stderr);
        let about: Vec<&str> = told.lines().filter(|line| line.contains("gpuvine")).collect();
        assert!(about.is_empty(), "{about:?}");
    }
}

#[deadline::test]
#[ignore = "slow"]
async fn the_service_runs_no_program_that_a_user_can_replace_and_waits_for_accounts() {
    let Some(machine) = Machine::new() else {
        skipped("a test of the service: only root can install it");
        return;
    };
    chown(machine.root.path().join("run"), Some(61001), None).unwrap();
    assert_eq!(code(&machine.root(&["service", "install", "--group", "lab"]).await), 0);
    let unit = machine.read("etc/systemd/system/gpuvine.service");
    assert!(unit.contains("/usr/local/bin/gpuvine") && !unit.contains("/run/program"), "{unit}");
    assert!(unit.contains("nss-user-lookup.target remote-fs.target"), "{unit}");
}
