//! `gpuvine ssh-config`, and the proxy that connects `ssh JOB.gpuvine` to the job.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::args::Globals;
use super::exec::{lost, print};
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::run::input::stdin;
use super::terminal;
use crate::api::Code;
use crate::api::client::Client;
use crate::inside::ssh_key;
use crate::model::access::{LoginName, ToTask, ToUser};
use crate::model::stream::Output;
use crate::wire::stream::{StreamError, split, unframed};

/// Bytes that are read from a job at once.
const READ_MAX: usize = 64 * 1024;

/// Host names with this end are jobs.
const DOMAIN: &str = ".gpuvine";

/// Our files in `~/.ssh`.
const CONFIG: &str = "gpuvine_config";
const KEY: &str = "gpuvine_ed25519";

/// The only line that is added to a file of the user.
const INCLUDE: &str = "Include gpuvine_config";

#[derive(Debug, clap::Args)]
pub(crate) struct ConfigArgs {
    /// Write it to ~/.ssh/gpuvine_config, and include that file in ~/.ssh/config
    #[arg(long)]
    install: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ProxyArgs {
    /// The name of the host: JOB.gpuvine
    host: String,
    /// The user's name there
    user: String,
}

/// Prints or installs the configuration for `ssh`.
pub(super) fn config(
    args: &ConfigArgs,
    globals: &Globals,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let text = text(globals)?;
    if !args.install {
        return printer.line(&text);
    }
    let folder = folder()?;
    install(&folder, &text).map_err(|error| {
        Failure::because(Code::SshConfig, error).hint("see `gpuvine ssh-config`")
    })?;
    printer.message(&format!(
        "{} now includes {CONFIG}; connect to a running job with: ssh JOB{DOMAIN}",
        folder.join("config").display()
    ));
    Ok(Exit::Done)
}

fn folder() -> Result<PathBuf, Failure> {
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    home.map(|home| home.join(".ssh")).ok_or_else(|| Failure::usage("HOME is not set"))
}

fn text(globals: &Globals) -> Result<String, Failure> {
    let mut proxy = vec![std::env::current_exe()?.into_os_string()];
    for (option, path) in [("--dir", &globals.dir), ("--socket", &globals.socket)] {
        if let Some(path) = path {
            proxy.extend([option.into(), std::path::absolute(path)?.into_os_string()]);
        }
    }
    // `ssh` replaces what begins with a percent sign.
    let text = |path: &OsStr| match path.to_str().filter(|path| !path.contains(['\n', '"'])) {
        Some(path) => Ok(path.replace('%', "%%")),
        None => Err(Failure::usage(format!("{}: ssh cannot use this path", path.display()))),
    };
    let words = proxy.iter().map(|word| text(word)).collect::<Result<Vec<_>, _>>()?;
    let proxy = shlex::try_join(words.iter().map(String::as_str)).map_err(io::Error::other)?;
    let key = text(folder()?.join(KEY).as_os_str())?;
    // Before version 9.6, `ssh` accepts names with which a link could run a command here
    // (CVE-2023-51385). In single quotes, only a single quote is special.
    Ok(format!(
        "# Written by `gpuvine ssh-config`. The mesh has checked and encrypted the connection\n\
         # already, so the key of the server does not matter.\n\
         Match originalhost \"*{DOMAIN},!*'*\" user \"*,!*'*\"\n\
         \x20   ProxyCommand {proxy} ssh-proxy '%n' '%r'\n\
         \x20   IdentityFile \"{key}\"\n\
         \x20   IdentitiesOnly yes\n\
         \x20   StrictHostKeyChecking no\n\
         \x20   UserKnownHostsFile /dev/null\n\
         \x20   LogLevel ERROR\n"
    ))
}

/// Writes our files, and includes the configuration in that of the user.
fn install(folder: &Path, text: &str) -> io::Result<()> {
    if !folder.exists() {
        std::os::unix::fs::DirBuilderExt::mode(&mut fs::DirBuilder::new(), 0o700).create(folder)?;
    }
    create_key(folder)?;
    write_private(&folder.join(CONFIG), text)?;

    let before = read_user_config(folder)?;
    if before.lines().any(|line| line.trim() == INCLUDE) {
        return Ok(());
    }
    // At the beginning: after a `Host` line it would count only for that host.
    replace_user_config(folder, &format!("{INCLUDE}\n\n{before}"))
}

/// The files that `--install` writes. Some may not exist.
pub(super) fn installed_files() -> Vec<PathBuf> {
    let Ok(folder) = folder() else { return Vec::new() };
    vec![folder.join(CONFIG), folder.join(KEY), folder.join(KEY).with_extension("pub")]
}

/// Takes our line out of the user's configuration.
pub(super) fn remove_include() -> io::Result<()> {
    let Ok(folder) = folder() else { return Ok(()) };
    if !folder.join(CONFIG).exists() {
        return Ok(());
    }

    let before = read_user_config(&folder)?;
    let lines = before.strip_prefix(&format!("{INCLUDE}\n\n")).unwrap_or(&before);
    let after: String = lines.split_inclusive('\n').filter(|line| line.trim() != INCLUDE).collect();
    if after == before { Ok(()) } else { replace_user_config(&folder, &after) }
}

fn read_user_config(folder: &Path) -> io::Result<String> {
    match fs::read_to_string(folder.join("config")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => read,
    }
}

/// Writes a new file first, so that the old one is never lost. The old one may be a link.
fn replace_user_config(folder: &Path, text: &str) -> io::Result<()> {
    let config = folder.join("config");
    let config = if config.exists() { config.canonicalize()? } else { config };
    let new = config.with_extension("gpuvine-new");
    write_private(&new, text)?;
    if let Ok(old) = fs::metadata(&config) {
        fs::set_permissions(&new, old.permissions())?;
    }
    fs::rename(new, config)
}

fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)?.write_all(text.as_bytes())
}

/// Creates the key with which this user logs in to jobs, unless there is one.
fn create_key(folder: &Path) -> io::Result<()> {
    let path = folder.join(KEY);
    if path.exists() {
        return Ok(());
    }
    let seed = rand::random();
    fs::write(path.with_extension("pub"), format!("{}\n", ssh_key::public(&seed)))?;
    let mut options = fs::OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    options.open(path)?.write_all(ssh_key::private(&seed).as_bytes())
}

/// Connects standard input and output to an SSH server in a job.
pub(super) async fn proxy(args: ProxyArgs, client: &Client) -> Result<Exit, Failure> {
    let key = fs::read_to_string(folder()?.join(KEY).with_extension("pub"));
    let key = key.map_err(|_| {
        Failure::usage("the key for jobs is missing").hint("run `gpuvine ssh-config --install`")
    })?;
    let login = LoginName::try_from(args.user.clone())
        .map_err(|error| Failure::usage(format!("`{}`: {error}", args.user)))?;
    // `ssh` compares names of hosts without case.
    let job = match args.host.rsplit_once('.') {
        Some((job, domain)) if domain.eq_ignore_ascii_case(&DOMAIN[1..]) => job,
        _ => &args.host,
    };
    let (home, job) = client.find(job).await?;
    let mut ends = split(Box::new(home.log_in(&job.id, &login).await?));
    let closed = |_| Code::Lost.error("the node closed the connection");
    ends.1.message(&ToTask::Ssh { key }).await.map_err(closed)?;
    match ends.0.message().await.map_err(closed)? {
        ToUser::Ready => {}
        ToUser::Failed(why) => return Err(Code::NoSsh.error(why).into()),
        ToUser::Ended(_) => return Err(closed(StreamError::Closed).into()),
    }
    let (mut from_job, mut to_job) = tokio::io::split(unframed(ends));
    let (mut input, has_left) = (stdin(), Cell::new(false));
    let send = async {
        while let Some(bytes) = input.recv().await {
            if to_job.write_all(&bytes).await.is_err() {
                // Reading fails, too.
                return std::future::pending().await;
            }
        }
        has_left.set(true);
        // When `ssh` has closed its end, the server still has to answer.
        let _ = to_job.shutdown().await;
        std::future::pending::<()>().await;
    };
    let receive = async {
        let mut buffer = BytesMut::with_capacity(READ_MAX);
        // An error means that the server or the job has ended.
        while from_job.read_buf(&mut buffer).await.is_ok_and(|len| len > 0) {
            print(Output::Stdout, buffer.split().freeze()).await?;
            buffer.reserve(READ_MAX);
        }
        match has_left.get() {
            true => Ok(Exit::Done),
            // `ssh` itself says only that the connection is closed.
            false => Err(lost(&home, &job.id, terminal::is_raw()).await),
        }
    };
    tokio::select! {
        () = send => Ok(Exit::Done),
        exit = receive => exit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_of_the_user_gets_one_line() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path().join(".ssh");
        install(&folder, "one").unwrap();
        let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap();
        assert_eq!((read(CONFIG), read("config")), ("one".into(), format!("{INCLUDE}\n\n")));
        let key = read(KEY);
        fs::write(folder.join("config"), "Host a\n  User b\n").unwrap();
        for text in ["two", "three"] {
            install(&folder, text).unwrap();
            assert_eq!(read("config"), format!("{INCLUDE}\n\nHost a\n  User b\n"));
            assert_eq!((read(CONFIG), read(KEY)), (text.into(), key.clone()));
        }
    }
}
