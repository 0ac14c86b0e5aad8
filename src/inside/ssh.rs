//! Starts the machine's own OpenSSH server for one connection.
//!
//! The user was admitted by the mesh before, and the stream is encrypted. The server has a new key
//! each time, and accepts only the key that came with the request. Its files exist only in memory.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::place::CommandLocation;
use super::ssh_key;

/// Where systems keep it. It must be started by its whole path.
const SERVERS: [&str; 4] =
    ["/usr/sbin/sshd", "/usr/local/sbin/sshd", "/usr/bin/sshd", "/run/current-system/sw/bin/sshd"];

/// What a user is told if there is none.
pub(super) const MISSING: &str = "the node that runs the job has no SSH server: its admin can \
                                  install one with `sudo apt install openssh-server`; `gpuvine \
                                  shell` works without it";

/// Images have no SSH server. So that of the node runs, and only sessions enter the container.
/// SFTP stays outside, where the files of the job have the same paths.
const SFTP: &str = r#"case $SSH_ORIGINAL_COMMAND in internal-sftp*)
    PATH=/usr/lib/openssh:/usr/libexec/openssh:/usr/lib/ssh:/usr/libexec/ssh:/usr/libexec
    exec sftp-server ;;
esac
"#;

/// Runs the command of a session in a container, or a shell.
const SESSION: &str = r#"exec 9<&-; export SHELL="$(command -v bash || echo /bin/sh)"
[ "$SSH_ORIGINAL_COMMAND" ] && exec "$SHELL" -c "$SSH_ORIGINAL_COMMAND"; exec "$SHELL""#;

/// The server's program, if it is installed.
pub(super) fn program() -> Option<&'static Path> {
    SERVERS.iter().map(Path::new).find(|path| path.is_file())
}

/// Serves one connection with this server. `key` is the line of `authorized_keys` for the user.
pub(super) fn serve(
    program: &Path,
    place: &CommandLocation,
    key: &str,
    stream: &OwnedFd,
) -> io::Result<()> {
    let key = file("authorized", key.lines().next().unwrap_or_default().as_bytes())?;
    let host_key = file("host", ssh_key::private(&rand::random()).as_bytes())?;
    let mut config = format!(
        "HostKey {}\nAuthorizedKeysFile {}\nStrictModes no\nUsePAM no\nPidFile none\n\
         AuthenticationMethods publickey\nPrintMotd no\nPrintLastLog no\nLogLevel ERROR\n\
         Subsystem sftp internal-sftp\nAcceptEnv LANG LC_*\n",
        path(&host_key).display(),
        path(&key).display()
    )
    .into_bytes();
    let mut scripts = Vec::new();
    match place {
        CommandLocation::Here(more) => {
            config.extend(variables(std::env::vars_os().chain(more.iter().cloned()).collect()));
        }
        CommandLocation::Container(_, variables) => {
            let inner = file("session", &session(variables))?;
            let outer = file("enter", &enter(place, &inner))?;
            writeln!(config, "ForceCommand exec /bin/sh {}", path(&outer).display())?;
            scripts.extend([inner, outer]);
        }
    }
    let mut server = Command::new(program);
    let config = file("config", &config)?;
    // Libraries of the job may not suit the server.
    server.env_clear().arg("-i").arg("-f").arg(path(&config));
    server.stdin(stream.try_clone()?).stdout(stream.try_clone()?).stderr(Stdio::null());
    // The files exist until the server has ended.
    server.status().map(drop)
}

/// A script that enters a container, and runs another one there.
fn enter(place: &CommandLocation, script: &File) -> Vec<u8> {
    let shell = place.command("/bin/sh".as_ref());
    // None of these words needs quotes.
    let words: Vec<_> = [shell.get_program()].into_iter().chain(shell.get_args()).collect();
    let (line, script) = (words.join(OsStr::new(" ")), path(script));
    format!("{SFTP}exec {} /proc/self/fd/9 9<{}", line.display(), script.display()).into()
}

/// The script in the container. Only it has the variables of the image: programs of the node could
/// load code that they name.
fn session(variables: &[(OsString, OsString)]) -> Vec<u8> {
    let export = |(name, value): &(OsString, OsString)| {
        let variable = [name.as_bytes(), b"=", value.as_bytes()].concat();
        // With `command`, a name that the shell does not allow does not end it.
        Some([b"command export 2>&- ", &*shlex::bytes::try_quote(&variable).ok()?, b"\n"].concat())
    };
    variables
        .iter()
        .filter(|(name, _)| name != "TERM")
        .filter_map(export)
        .flatten()
        .chain(SESSION.bytes())
        .collect()
}

/// A file in memory that the server can open while this process lives.
fn file(name: &str, contents: &[u8]) -> io::Result<File> {
    let mut file = in_memory(name)?;
    // The server refuses keys that others can read.
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(contents)?;
    Ok(file)
}

#[cfg(target_os = "linux")]
fn in_memory(name: &str) -> io::Result<File> {
    Ok(rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn in_memory(_: &str) -> io::Result<File> {
    Err(io::Error::other("only nodes with Linux serve SSH"))
}

fn path(file: &File) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}

/// The variables of the task, which the server would not pass on.
fn variables(variables: BTreeMap<OsString, OsString>) -> Vec<u8> {
    let mut line = Vec::from("SetEnv");
    for (name, value) in variables {
        // The server knows these better.
        if ["SHELL", "TERM", "USER", "LOGNAME", "PWD"].iter().any(|own| name == *own) {
            continue;
        }
        let (name, value) = (name.as_bytes(), value.as_bytes());
        let variable = [name, b"=", value].concat();
        // Only some versions of the server can read these.
        let is_special = |part: &[u8]| matches!(part, [b'\\', b'\\' | b'\'' | b' ']);
        if variable.iter().any(|byte| b"\n\r\"".contains(byte))
            || variable.ends_with(b"\\")
            || variable.windows(2).any(is_special)
        {
            continue;
        }
        line.extend_from_slice(b" \"");
        line.extend_from_slice(&variable);
        line.push(b'"');
    }
    line.push(b'\n');
    line
}
