//! Refuses TCP connections within this machine between the tasks of different users.
//!
//! Tasks keep the network of the machine, which NCCL and MPI need. An nftables table looks at the
//! handshakes that tasks begin on the loopback interface, which also carries connections to the
//! machine's own addresses. A rule knows only the owner of the socket that sends a packet. So the
//! table notes who sends a SYN, and resets the connection if a task with another id answers. It
//! uses neither connection tracking nor marks, which would affect other traffic.
//!
//! Each daemon has a table of its own, with the same rules. The table belongs to a process of
//! `nft`: reloading the firewall leaves it alone, and the kernel removes it when that process ends.
//! That is when the daemon and all its supervisors are gone.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, PipeReader, Write as _};
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::daemon::host::accounts::IDS;
use crate::model::backoff::Backoff;
use crate::model::compat::reasons::Fault;
use crate::model::text::{printable, shorten};
use crate::model::time::Duration;
use crate::runtime::environment::PATH;
use crate::spawn;

/// How long `nft` may take. Usually milliseconds.
const INSTALLED_WITHIN: Duration = Duration::from_secs(20);

/// The pauses before the table is installed again.
const TRY_AGAIN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));

/// A handshake on loopback takes microseconds, and a client repeats its SYN after one second.
const REMEMBERED: &str = "flags dynamic, timeout; timeout 2s; size 262144";

/// A client hears of a refusal when it repeats its SYN. If it misses one refusal, its next pauses
/// are two and four seconds long.
const REFUSED: &str = "flags dynamic, timeout; timeout 5s; size 262144";

/// Installs the table, which stays until all writers of the pipe `needed` have ended.
///
/// # Errors
/// If `nft` is missing, or Linux is older than 5.12.
pub(super) async fn filter(needed: PipeReader) -> io::Result<()> {
    let cookies = tokio::fs::read_to_string("/proc/sys/net/ipv4/tcp_syncookies").await;
    if cookies.is_ok_and(|setting| setting.trim() == "2") {
        // An answer with a cookie has no owner, so tasks could not connect to anything here.
        return Err(io::Error::other("net.ipv4.tcp_syncookies is 2"));
    }
    let is_late = |error: &io::Error| error.kind() == ErrorKind::TimedOut;
    let mut installed = install(&needed).await;
    // `nft` can be slow while the machine boots. No task starts during this second attempt.
    if installed.as_ref().is_err_and(is_late) {
        installed = install(&needed).await;
    }
    match installed {
        Ok(nft) => {
            spawn::task(keep_installed(Some(nft), needed));
            Ok(())
        }
        Err(error) if is_late(&error) => {
            spawn::task(keep_installed(None, needed));
            Err(io::Error::other("until nft answers, which the log of the node shows"))
        }
        Err(error) => Err(error),
    }
}

/// Installs the table again whenever it is missing. Runs until the daemon stops.
async fn keep_installed(mut nft: Option<Child>, needed: PipeReader) {
    let mut failures = 0;
    loop {
        if let Some(mut nft) = nft.take() {
            let _ = nft.wait().await;
            tracing::warn!(
                "nft has ended, which keeps the ports of users apart; starting it again"
            );
        }
        sleep(TRY_AGAIN.wait(failures)).await;
        match install(&needed).await {
            Ok(installed) => {
                tracing::info!("nft keeps the ports of users apart");
                (nft, failures) = (Some(installed), 0);
            }
            Err(error) => {
                tracing::error!(%error, "tasks can reach the ports of other users; trying again");
                failures += 1;
            }
        }
    }
}

/// Returns the process that owns the new table.
async fn install(needed: &PipeReader) -> io::Result<Child> {
    let name = format!("gpuvine_{:08x}", rand::random::<u32>());
    let (commands, mut input) = io::pipe()?;
    let (output, said) = io::pipe()?;
    // It fits into the pipe. `describe` prints a line also if all else has failed.
    write!(input, "{}\nlist table inet {name}\ndescribe meta skuid\n", table(&name))?;
    let mut nft = command("nft");
    nft.arg("--interactive").stdin(commands).stdout(said.try_clone()?).stderr(said);
    let mut child = nft.spawn().map_err(|error| match error.kind() {
        ErrorKind::NotFound => io::Error::other(Fault::NftMissing.with(": install nftables")),
        _ => error,
    })?;
    // It has an end of the pipe, which would hide the end of `nft`.
    drop(nft);
    let answer = timeout(INSTALLED_WITHIN, answer(Receiver::from_owned_fd(output.into())?)).await;
    let late = |_| io::Error::new(ErrorKind::TimedOut, "nft does not answer");
    if let Err(error) = answer.map_err(late).flatten() {
        let _ = child.start_kill();
        return Err(error);
    }
    // `nft` ends with its input. `cat` keeps that open and passes nothing on to it.
    command("cat").stdin(needed.try_clone()?).stdout(Stdio::null()).stderr(input).spawn()?;
    Ok(child)
}

/// A program of the system that outlives the daemon, also after Ctrl-C.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    // `nft` would write its history to the home directory.
    command.env_clear().env("PATH", PATH).env("HOME", "/dev/null");
    command.current_dir("/").process_group(0);
    command
}

/// Reads all that `nft` prints, and finds out whether it has listed the table.
async fn answer(output: Receiver) -> io::Result<()> {
    let mut lines = BufReader::new(output).lines();
    let mut is_listed = false;
    let mut error = None;
    while let Some(line) = lines.next_line().await?.filter(|line| !line.contains("datatype uid")) {
        is_listed |= line.starts_with("table inet");
        error = error.or_else(|| Some(printable(line.split_once("Error: ")?.1)));
    }
    let why = shorten(error.unwrap_or_else(|| "it has ended".into()), 100);
    is_listed.then_some(()).ok_or_else(|| io::Error::other(format!("nft: {why}")))
}

/// The command that adds the table, in one line.
fn table(name: &str) -> String {
    let tasks = format!("{}-{}", IDS.start(), IDS.end());
    let mut table = format!("add table inet {name} {{ flags owner; ");
    for (ip, family) in [("ip", "ipv4"), ("ip6", "ipv6")] {
        let key = format!("{family}_addr . inet_service . {family}_addr . inet_service");
        // A connection in a packet of its client, and in one of its server.
        let out = format!("{ip} saddr . tcp sport . {ip} daddr . tcp dport");
        let back = format!("{ip} daddr . tcp dport . {ip} saddr . tcp sport");
        // `connect` allows one opener for each connection, and drops a SYN that it cannot note.
        // In `answer`, a SYN cookie has no owner, matches no comparison, and is rejected.
        let _ = write!(
            table,
            "set opening_{ip} {{ type {key}; {REMEMBERED}; }}; \
             set opener_{ip} {{ type {key} . uid; {REMEMBERED}; }}; \
             set refused_{ip} {{ type {key}; {REFUSED}; }}; \
             chain connect_{ip} {{ \
                 {out} @opening_{ip} {out} . meta skuid != @opener_{ip} drop; \
                 {out} @refused_{ip} reject with tcp reset; \
                 update @opener_{ip} {{ {out} . meta skuid }} \
                     update @opening_{ip} {{ {out} }} accept; \
                 drop; }}; \
             chain answer_{ip} {{ \
                 meta skuid != {tasks} accept; \
                 {back} . meta skuid @opener_{ip} accept; \
                 meta skuid {tasks} update @refused_{ip} {{ {back} }}; \
                 reject with tcp reset; }}; \
             chain output_{ip} {{ \
                 type filter hook output priority 0; \
                 oif != lo accept; \
                 meta nfproto {family} tcp flags & (syn | ack) == syn meta skuid {tasks} \
                     goto connect_{ip}; \
                 tcp flags & (syn | ack) == syn | ack {back} @opening_{ip} goto answer_{ip}; }}; "
        );
    }
    table + "}"
}
