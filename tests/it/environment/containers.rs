//! Jobs in containers. The image is a part of the project, so that no test needs a registry.

mod settings;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, Program, View};
use crate::live::task::process;
use rustix::process::{Pid, Signal, kill_process};
use test_support::leftovers::parent;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::security::isolation::each_kind;
use crate::shells::ssh::{Client, is_missing};
use crate::support::host::with_devices;
use crate::support::{
    Fifo, all_free, call, code, gpuvine, mesh, node_program, on_all_nodes, program,
};
use crate::support::{skipped, text};

/// Creates an image in the current folder, with busybox and the programs that the arguments name.
const IMAGE: &str = r#"
import hashlib, io, json, os, re, subprocess, sys, tarfile
def archive(files):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.mode = 0o755
            if isinstance(content, str):
                entry.type, entry.linkname = tarfile.SYMTYPE, content
                tar.addfile(entry)
            else:
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
    return data.getvalue()
tools = ["sh", "cat", "df", "env", "id", "ls", "readlink", "sleep", "touch", "chmod", "sort"]
needed = subprocess.run(["ldd", *sys.argv[1:]], capture_output=True, text=True).stdout
programs = {path[1:]: open(path, "rb").read() for path in re.findall(r"/[^\s:]+", needed)}
layer = archive({"bin/busybox": open("/bin/busybox", "rb").read(), "secret": b"of the image",
                 **{"bin/" + tool: "busybox" for tool in tools}, **programs})
config = json.dumps({"architecture": "amd64", "os": "linux", "config": {"Env": ["IN_IMAGE=yes"]},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]},
    **json.loads(os.environ.get("CHANGES", "{}"))})
manifest = json.dumps([{"Config": "config.json", "RepoTags": None, "Layers": ["layer.tar"]}])
open("image.tar", "wb").write(archive({"layer.tar": layer, "config.json": config.encode(),
    "manifest.json": manifest.encode()}))
"#;

/// Makes an image of it as Docker 25 exports it, without an archive around it.
const LAYOUT: &str = r#"
import hashlib, json, os, tarfile
os.makedirs("layout/blobs/sha256")
def blob(kind, data):
    digest = hashlib.sha256(data).hexdigest()
    open("layout/blobs/sha256/" + digest, "wb").write(data)
    kind = "application/vnd.oci.image." + kind
    return {"mediaType": kind, "digest": "sha256:" + digest, "size": len(data)}
image = tarfile.open("image.tar")
config = blob("config.v1+json", image.extractfile("config.json").read())
layer = blob("layer.v1.tar", image.extractfile("layer.tar").read())
manifest = json.dumps({"schemaVersion": 2, "config": config, "layers": [layer]}).encode()
manifests = [blob("manifest.v1+json", manifest)]
json.dump({"schemaVersion": 2, "manifests": manifests}, open("layout/index.json", "w"))
open("layout/oci-layout", "w").write('{"imageLayoutVersion": "1.0.0"}')
"#;

const OPTION: [&str; 2] = ["--image", "docker-archive:image.tar"];

/// A folder with an image. `None` if something is missing on this machine.
fn project(mesh: &Mesh) -> Option<PathBuf> {
    // Some systems do not let users create namespaces.
    let probe = "[ $(id -u) = 0 ] && as=\"setpriv --reuid=65534 --clear-groups\"; \
                 $as unshare --user --map-root-user --mount true";
    let allowed = std::process::Command::new("sh").args(["-c", probe]).status();
    if !allowed.is_ok_and(|status| status.success()) {
        skipped("a test of containers: users cannot create namespaces on this system");
        return None;
    }
    let is_static = |path: &str| fs::read(path).is_ok_and(|it| !contains(&it, b".interp"));
    if !["podman", "python3"].into_iter().all(on_all_nodes) || !is_static("/bin/busybox") {
        skipped("a test of containers: it needs podman, python3 and busybox-static");
        return None;
    }
    let root = mesh.root().join("project");
    fs::create_dir(&root).unwrap();
    let mut python = node_program("python3");
    assert!(python.args(["-c", IMAGE]).current_dir(&root).status().unwrap().success());
    Some(root)
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

async fn run(node: &Node, folder: &Path, line: &[&str], input: &[u8]) -> (i32, String, String) {
    let line = [&["run", "-q", "-G0"][..], &OPTION, line].concat();
    let output = call(node.gpuvine(&line).current_dir(folder), input).await.unwrap();
    // This progress appears only if the image takes more than a second.
    let errors = text(&output.stderr);
    let errors = errors.split_inclusive('\n');
    let errors = errors.filter(|line| !line.starts_with("gpuvine: preparing the environment"));
    (code(&output), text(&output.stdout), errors.collect())
}

#[deadline::test]
async fn a_job_runs_in_a_container_as_it_would_without_one() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let Some(root) = project(&mesh) else { return };
    let script = "cat /secret -; echo $IN_IMAGE $MINE $PATH >&2; ls; touch made; exit 7";
    let line = ["-e", "MINE=a b", "--", "sh", "-c", script];
    let (code, output, errors) = run(alpha, &root, &line, b" and input\n").await;
    assert_eq!((code, &*output), (7, "of the image and input\nimage.tar\n"), "{errors}");
    assert!(errors.contains("yes a b /usr/local/sbin:"), "{errors}");
    let size = ["--shm-size", "100M", "--", "df", "-m", "/dev/shm"];
    let (code, output, errors) = run(alpha, &root, &size, b"").await;
    assert!(code == 0 && output.contains(" 100 "), "{output}{errors}");
    // vLLM and Ray compare the free size with their need.
    let (code, output, errors) = run(alpha, &root, &["--", "df", "-m", "/dev/shm"], b"").await;
    let free = output.split_whitespace().nth_back(2).and_then(|mib| mib.parse::<u64>().ok());
    assert!(code == 0 && free > Some(500), "{output}{errors}");
    let data = mesh.root().join("set");
    fs::create_dir(&data).unwrap();
    fs::write(data.join("x"), "data").unwrap();
    let line = ["--data", data.to_str().unwrap(), "--", "sh", "-c", "touch set/y && cat set/x"];
    let (code, output, errors) = run(alpha, &root, &line, b"").await;
    assert!(code == 0 && output == "data", "{output}{errors}");
    // Before the fix, it was 1.
    let (code, _, errors) = run(alpha, &root, &["--", "nonesuch"], b"").await;
    assert_eq!((code, &*errors), (127, "gpuvine: nonesuch: command not found\n"));
    let absent = "docker-archive:absent.tar";
    let line = ["run", "-q", "-G1", "--name", "absent", "--image", absent, "--", "true"];
    let output = call(alpha.gpuvine(&line).current_dir(&root), b"").await.unwrap();
    let told = text(&output.stderr);
    let expected = format!("alpha cannot get the image {absent}, so the command did not start\n");
    assert!(told.ends_with(&expected), "{told}");
    assert_eq!(output.status.code(), Some(125));
    let why = alpha.output(&["why", "absent"]).await.unwrap();
    assert!(why.contains("absent.tar: no such file or directory"), "{why}");
    alpha.until("the GPU is free again", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_container_gets_its_gpu_and_infiniband_and_a_stale_description_fails_no_job() {
    let mut mesh = Mesh::empty().unwrap();
    if !rustix::process::geteuid().is_root() {
        return skipped("a test of GPUs in containers: only root can make device files");
    }
    let Some(root) = project(&mesh) else { return };
    let script = format!(
        "set -e; (cd \"$0\"; {}; mkdir -p cdi /etc/cdi; mount --bind cdi /etc/cdi); exec \"$@\"",
        with_devices("nvidiactl infiniband/uverbs0")
    );
    let words = ["--mount", "sh", "-c", &script].map(Into::into).into_iter();
    let prefix = words.chain([mesh.root().into(), program().path.into()]).collect();
    let machine = Program { path: "unshare".into(), prefix };
    mesh.add(&machine, "alpha", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    let alpha = &mesh.nodes[0];
    let uuid = |view: &View| Some(view.gpus.first()?.uuid.clone());
    let uuid = alpha.until("it has its GPU", uuid).await.unwrap();
    let library = mesh.root().join("libcuda.so.550");
    let description = serde_json::json!({
        "cdiVersion": "0.5.0",
        "kind": "nvidia.com/gpu",
        "devices": [{ "name": uuid, "containerEdits": { "mounts": [
            { "hostPath": library, "containerPath": "/libcuda.so", "options": ["bind", "ro"] },
        ] } }],
    });
    fs::write(mesh.root().join("cdi/nvidia.json"), description.to_string()).unwrap();
    let script = "cat /libcuda.so; ls /dev/infiniband";
    // With this PATH, the job cannot use Apptainer instead.
    let submit = ["submit", "--name=it", "-e", "PATH=/usr/sbin:/usr/bin:/bin"];
    let line = [&submit[..], &OPTION, &["--", "sh", "-c", script]].concat();
    assert_eq!(code(&call(alpha.gpuvine(&line).current_dir(&root), b"").await.unwrap()), 0);
    let says_why =
        |view: &View| format!("{:?}", view.jobs).contains("is from another driver").then_some(());
    alpha.until("the job says why it does not run", says_why).await.unwrap();
    fs::write(&library, "driver\n").unwrap();
    gpuvine(alpha, &["wait", "it"], b"").await;
    let logs = gpuvine(alpha, &["logs", "it"], b"").await;
    assert_eq!(text(&logs.stdout), "driver\nuverbs0\n", "{}", text(&logs.stderr));
    mesh.stop().await.unwrap();
}

/// Options with which a job finds only Apptainer. Many clusters have no podman.
fn only_apptainer(mesh: &Mesh) -> Option<[String; 2]> {
    if !Path::new("/usr/local/bin/apptainer").exists() {
        skipped("a part of a test of containers: it needs /usr/local/bin/apptainer");
        return None;
    }
    let bin = mesh.root().join("bin");
    fs::create_dir(&bin).unwrap();
    let script = "#!/bin/sh\nPATH=/usr/local/bin:/usr/bin:/bin exec apptainer \"$@\"\n";
    fs::write(bin.join("apptainer"), script).unwrap();
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(bin.join("apptainer"), executable).unwrap();
    Some(["-e".into(), format!("PATH={}", bin.display())])
}

#[deadline::test]
#[ignore = "slow"]
async fn a_container_has_the_path_of_the_project_and_the_caches_of_its_user() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let Some(root) = project(mesh) else { return };
        if alpha.dir.metadata().unwrap().uid() != 0 {
            // The job would write to the real home of the daemon's account.
            return;
        }
        let script = "PATH=/bin; pwd -P; echo > $TMPDIR/x && cd; \
                      busybox mkdir -p .cache && echo run >> .cache/runs; cat .cache/runs";
        let apptainer = only_apptainer(mesh);
        let engines = [Some(Default::default()), apptainer].into_iter().flatten();
        for (earlier, options) in engines.enumerate() {
            let mut line = vec!["-e", "GPUVINE_PROJECT_DIR=/Users/ada/a, b:c"];
            line.extend(options.iter().map(String::as_str).filter(|it| !it.is_empty()));
            line.extend(["--", "/bin/sh", "-c", script]);
            let (code, output, errors) = run(alpha, &root, &line, b"").await;
            let expected = format!("/Users/ada/a, b:c\n{}", "run\n".repeat(earlier + 1));
            assert_eq!((code, output), (0, expected), "{errors}");
        }
    })
    .await;
}

#[deadline::test]
#[ignore = "slow"]
async fn a_program_behind_a_shell_keeps_its_container_while_it_saves() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let Some(root) = project(&mesh) else { return };
    let train = "trap 'sleep 1; cat /secret; exit' TERM; echo ready; sleep 1000 & wait";
    fs::write(root.join("train.sh"), train).unwrap();
    for options in [Some(Default::default()), only_apptainer(&mesh)].into_iter().flatten() {
        let options = options.iter().map(String::as_str).filter(|it| !it.is_empty());
        let line = ["run", "-q", "-G0", "--name", "llama"].into_iter().chain(options).chain(OPTION);
        let line = line.chain(["--", "/bin/sh", "-c", "PATH=/bin; sh train.sh; echo next"]);
        let mut run = mesh.nodes[0].gpuvine(&line.collect::<Vec<_>>());
        run.current_dir(&root).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut run = run.spawn().unwrap();
        let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
        assert_eq!(said.next_line().await.unwrap().as_deref(), Some("ready"));
        mesh.nodes[0].output(&["cancel", "llama"]).await.unwrap();
        assert_eq!(said.next_line().await.unwrap().as_deref(), Some("of the image"));
        run.wait().await.unwrap();
    }
    mesh.stop().await.unwrap();
}

/// It was built here, and no registry has it.
#[deadline::test]
#[ignore = "slow"]
async fn an_image_that_only_the_user_has_is_sent() {
    let mesh = mesh(&[("far", "none"), ("laptop", "none")]).await;
    let Some(root) = project(&mesh) else { return };
    let mut python = node_program("python3");
    let layout = python.args(["-c", LAYOUT]).current_dir(&root).status();
    assert!(layout.unwrap().success());
    fs::rename(root.join("layout"), mesh.root().join("layout")).unwrap();
    fs::remove_file(root.join("image.tar")).unwrap();
    fs::write(root.join("file"), "of the project").unwrap();
    let bin = mesh.root().join("bin");
    fs::create_dir(&bin).unwrap();
    // With the containerd store, an image has a digest even if no registry has it.
    let docker = "#!/bin/sh\ncase $1 in image) echo \"sha256:ab12 $DIGEST\" ;; \
                  manifest) echo 'no such manifest' >&2; exit 1 ;; \
                  save) exec tar -cC \"${0%/*}/../layout\" . ;; esac\n";
    fs::write(bin.join("docker"), docker).unwrap();
    let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(bin.join("docker"), executable).unwrap();
    for (digest, sent) in [("", "sent 5 files"), ("mine@sha256:ab12", "nothing to send")] {
        let line = ["run", "-v", "-G0", "--node", "far", "--image", "no.registry/mine"];
        let line = [&line[..], &["--", "cat", "/secret", "file"]].concat();
        let mut run = mesh.nodes[1].gpuvine(&line);
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
        run.current_dir(&root).env("PATH", path).env("XDG_CACHE_HOME", mesh.root().join("cache"));
        // podman is asked first, and keeps folders there.
        run.env("TMPDIR", mesh.root()).env("DIGEST", digest);
        let output = call(&mut run, b"").await.unwrap();
        let told = text(&output.stderr);
        assert_eq!(text(&output.stdout), "of the imageof the project", "{told}");
        assert!(told.contains(&format!("image no.registry/mine: {sent}")), "{told}");
    }
    mesh.stop().await.unwrap();
}

/// Podman ends with exit code 0 if it gets SIGTERM before the container runs. Before the fix, the
/// job did, too.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_can_be_cancelled_while_its_container_starts() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let Some(root) = project(&mesh) else { return };
    let (begun, bin) = (Fifo::new(mesh.root().join("begun")), mesh.root().join("bin"));
    let podman = format!(
        "#!/bin/sh\ncase \" $* \" in *' run '*|*' init '*)\n\
         trap 'exit 0' TERM; echo > {:?}; sleep 7774 & wait;; esac\n\
         PATH=/usr/local/bin:/usr/bin:/bin exec podman \"$@\"\n",
        begun.path
    );
    fs::create_dir(&bin).unwrap();
    fs::write(bin.join("podman"), podman).unwrap();
    for (path, mode) in [(&begun.path, 0o666), (&bin.join("podman"), 0o755)] {
        let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
        fs::set_permissions(path, mode).unwrap();
    }
    let path = format!("PATH={}:/usr/local/bin:/usr/bin:/bin", bin.display());
    let line = ["-d", "--name", "llama", "-e", &path, "--", "sleep", "7774"];
    assert_eq!(run(alpha, &root, &line, b"").await.0, 0);
    begun.written().await;
    assert_eq!(code(&gpuvine(alpha, &["cancel", "llama"], b"").await), 0);
    assert_eq!(code(&gpuvine(alpha, &["wait", "llama"], b"").await), 143);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_command_joins_the_container_of_a_running_job() {
    each_kind(join_container).await;
}

async fn join_container(mesh: &Mesh) {
    let alpha = &mesh.nodes[0];
    let Some(root) = project(mesh) else { return };
    let home = tempfile::tempdir().unwrap();
    fs::set_permissions(&home, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
    let ssh = Client::new(alpha, home.path()).await;
    let script = "echo $LD_LIBRARY_PATH; exec /bin/sleep 600";
    // Apptainer needs an account with a name.
    let has_name = gpuvine(alpha, &["run", "-G0", "--", "whoami"], b"").await.status.success();
    for options in
        [Some(Default::default()), only_apptainer(mesh).filter(|_| has_name)].into_iter().flatten()
    {
        let options = options.iter().map(String::as_str).filter(|it| !it.is_empty());
        let line = ["run", "-q", "-G0", "--name", "llama", "-eLD_LIBRARY_PATH=/mine"]
            .into_iter()
            .chain(options);
        let line = line.chain(OPTION).chain(["--", "/bin/sh", "-c", script]);
        let mut run = alpha.gpuvine(&line.collect::<Vec<_>>());
        run.current_dir(&root).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut run = run.spawn().unwrap();
        let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
        assert!(said.next_line().await.unwrap().unwrap().starts_with("/mine"));
        let look = "PATH=/bin; cat /secret; echo $IN_IMAGE; ls image*; touch /new made && exit 7";
        let mut outputs =
            vec![gpuvine(alpha, &["exec", "llama", "--", "/bin/sh", "-c", look], b"").await];
        if !["ssh", "sftp", "sshd"].into_iter().any(is_missing) {
            outputs.push(ssh.run("ssh", &["llama.gpuvine", look], b"").await);
            outputs.push(ssh.run("ssh", &["-T", "llama.gpuvine"], look.as_bytes()).await);
            let listed = ssh.run("sftp", &["-b-", "llama.gpuvine"], b"ls\n").await;
            assert!(text(&listed.stdout).contains("made"), "{listed:?}");
        }
        for output in outputs {
            let expected = "of the imageyes\nimage.tar\n".to_owned();
            assert_eq!((code(&output), text(&output.stdout)), (7, expected), "{output:?}");
        }
        assert_eq!(code(&gpuvine(alpha, &["cancel", "llama"], b"").await), 0);
        run.wait().await.unwrap();
    }
}

/// The supervisor of a task, which one of its processes belongs to.
fn supervisor(pid: u32) -> Pid {
    let above = std::iter::successors(Some(pid), |pid| parent(*pid).map(|(pid, _)| pid));
    let is_supervisor = |pid: &u32| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| contains(&line, b"__supervisor"))
    };
    let found = above.into_iter().find(is_supervisor).unwrap();
    Pid::from_raw(found.try_into().unwrap()).unwrap()
}

/// However the job ends, and whoever was killed.
#[deadline::test]
#[ignore = "slow"]
async fn a_container_ends_with_its_job() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let Some(root) = project(&mesh) else { return };
    let alpha = &mut mesh.nodes[0];
    for kill in [false, true] {
        let script = "echo $(readlink /proc/self/ns/pid) $$; exec sleep 600";
        let line = ["--name", "llama", "--", "sh", "-c", script];
        let line = [&["run", "-q", "-G0"][..], &OPTION, &line].concat();
        let mut run = alpha.gpuvine(&line);
        run.current_dir(&root).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut run = run.spawn().unwrap();
        let mut said = BufReader::new(run.stdout.take().unwrap()).lines();
        let named = said.next_line().await.unwrap().unwrap();
        let pid = process(&named).unwrap();
        if kill {
            alpha.kill().await.unwrap();
            kill_process(supervisor(pid), Signal::KILL).unwrap();
            alpha.start(None).await.unwrap();
        } else {
            assert_eq!(code(&gpuvine(alpha, &["cancel", "llama"], b"").await), 0);
        }
        assert!(!run.wait().await.unwrap().success());
        assert_eq!(process(&named), None);
    }
    mesh.stop().await.unwrap();
}

/// The image has no C library, and preloads one that does not exist.
#[deadline::test]
#[ignore = "slow"]
async fn srun_is_the_same_in_a_container() {
    let mesh = mesh(&[("alpha", "cpu")]).await;
    let alpha = &mesh.nodes[0];
    let Some(root) = project(&mesh) else { return };
    let script = "#!/bin/sh\n#SBATCH -n 2\nexport PATH=/bin LD_PRELOAD=/x\n\
                  srun --label --time=5 sh -c 'echo $(cat /secret) $LD_PRELOAD' | sort\n\
                  squeue -h -j $SLURM_JOB_ID -o %j";
    fs::write(root.join("job.sh"), script).unwrap();
    let (code, output, errors) = run(alpha, &root, &["job.sh"], b"").await;
    let expected = "0: of the image /x\n1: of the image /x\njob.sh\n";
    assert_eq!((code, &*output, &*errors), (0, expected, ""));
    let saves = "trap 'sleep 1; echo saved $RANK; exit' TERM; sleep 1000 & wait";
    let line = ["--ntasks-per-node=2", "-t5s", "--", "sh", "-c", saves];
    let (code, output, errors) = run(alpha, &root, &line, b"").await;
    assert_eq!((code, output.matches("saved").count()), (124, 2), "{output}{errors}");
    mesh.stop().await.unwrap();
}

/// Prints a line, and then all packets of `eth0` until one has `THE-END`.
const CAPTURE: &str = r#"
import socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
wire.setsockopt(socket.SOL_SOCKET, 33, 1 << 28)  # SO_RCVBUFFORCE: no packet is dropped
wire.bind(("eth0", 0))
print(flush=True)
packets = [b""]
while b"THE-END" not in packets[-1]:
    packets.append(wire.recv(1 << 17))
sys.stdout.buffer.write(b"".join(packets))
"#;

#[deadline::test]
#[ignore = "slow"]
async fn the_network_sees_neither_the_commands_of_srun_and_mpirun_nor_their_output() {
    let Some(lan) = crate::network::lan::lan(2) else { return };
    if !["mpirun.mpich", "mpirun.openmpi"].into_iter().all(on_all_nodes) {
        return skipped("a test of MPI: it needs mpich and openmpi-bin");
    }
    let listen = test_support::port::listen("10.77.0.N", 0);
    let mesh = crate::network::lan::mesh(&lan, &listen, &[], &["sim:1xA100-80G"; 2]).await;
    let Some(root) = project(&mesh) else { return };
    let python = |host, script| {
        let mut python =
            lan.on(host, &Program { path: "python3".into(), prefix: Vec::new() }).command();
        python.args(["-c", script]).current_dir(&root);
        python
    };
    let mpich = ["/usr/bin/mpiexec.hydra", "/usr/bin/hydra_pmi_proxy"];
    assert!(python(0, IMAGE).args(mpich).status().await.unwrap().success());
    let mut capture = python(1, CAPTURE).stdout(Stdio::piped()).spawn().unwrap();
    BufReader::new(capture.stdout.as_mut().unwrap()).read_line(&mut String::new()).await.unwrap();

    let starters = [(&OPTION[..], "srun"), (&OPTION, mpich[0]), (&[], "mpirun.openmpi")];
    for (image, starter) in starters {
        let script = format!("srun sh -c : && {starter} sh -c 'echo private-$((6 * 7))'");
        let line = [&["run", "-q", "-N2"], image, &["--", "sh", "-c", &script]].concat();
        let output = call(mesh.nodes[0].gpuvine(&line).current_dir(&root), b"").await.unwrap();
        let expected = "private-42\n".repeat(2);
        assert_eq!((code(&output), text(&output.stdout)), (0, expected), "{starter}: {output:?}");
    }
    let end = "import socket; socket.socket(type=2).sendto(b'THE-END', ('10.77.0.2', 9))";
    assert!(python(0, end).status().await.unwrap().success());
    let packets = capture.wait_with_output().await.unwrap().stdout;
    assert!(contains(&packets, b"THE-END") && !contains(&packets, b"private-"));
    mesh.stop().await.unwrap();
}
