//! `gpuvine forward`, and `gpuvine run --port`: ports on this machine that lead into a job.
//!
//! Each connection is a stream of its own to the job. So a lost link ends only the connections that
//! were open then, and later ones wait until it is back.

mod background;
mod stop;

use std::fmt::{self, Display, Formatter};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use futures::StreamExt as _;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

pub(super) use self::background::{ended as job_ended, start as in_background};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::stderr;
use crate::api::client::{Attached, Client, ClientError};
use crate::api::{Code, messages};
use crate::client::progress::Notice;
use crate::clock;
use crate::clock::Wait;
use crate::model::time::Duration;
use crate::proxy::accept;
use crate::proxy::local_peer;
use crate::wire::stream::join;

/// How many of the next ports are tried if the wished one is in use.
const PORTS_TRIED: u16 = 20;

/// How long a connection waits while the job cannot be reached.
const REACHED_WITHIN: Duration = Duration::from_secs(60);

/// Most connections to one port at once. The job's home has a limit for each user.
const CONNECTIONS_MAX: usize = 100;

const NOT_OWN: &str =
    "refused a connection from another user of this machine, or one that was already closed";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    job: String,
    /// A port on localhost in the job; 9000:8888 makes the job's port 8888 available as port 9000
    #[arg(required_unless_present = "stop", value_name = "[LOCAL:]PORT")]
    ports: Vec<Ports>,
    /// Return at once; the ports are forwarded in the background until the job has ended
    #[arg(short, long)]
    detach: bool,
    /// Close the ports of the job that are forwarded in the background
    #[arg(long, conflicts_with_all = ["ports", "detach"])]
    stop: bool,
    /// This is the process that forwards them
    #[arg(long, hide = true)]
    background: bool,
}

/// A port here and one in the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    local: u16,
    remote: u16,
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        let port = |port: &str| port.parse().ok().filter(|port| *port > 0);
        match (port(local), port(remote)) {
            (Some(local), Some(remote)) => Ok(Self { local, remote }),
            _ => Err(format!("`{text}` is not a port, or two as in 9000:8888")),
        }
    }
}

impl Display for Ports {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self.local == self.remote {
            true => write!(f, "{}", self.remote),
            false => write!(f, "{}:{}", self.local, self.remote),
        }
    }
}

/// What `--json` prints for each port.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Forwarded {
    url: String,
    job: String,
    port: u16,
}

impl Forwarded {
    fn new(job: &str, Ports { local, remote }: Ports) -> Self {
        Self { url: format!("http://localhost:{local}"), job: job.into(), port: remote }
    }

    /// Prints it; as a message if standard output is for something else.
    pub(super) fn print(&self, printer: &Printer, is_message: bool) -> Result<(), Failure> {
        match is_message {
            true => {
                printer.message(&format!("{} leads to port {} in the job", self.url, self.port));
            }
            false => _ = printer.value(self, |it| it.url.clone())?,
        }
        Ok(())
    }
}

pub(super) async fn run(
    args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    // With a whole id, ports can be closed while no daemon answers.
    if args.stop && stop::has_any(&args.job) {
        return stop::all(&args.job, printer).await;
    }
    let (_, job) = client.find(&args.job).await?;
    if args.detach && job.state.is_ended() {
        return Err(Code::Ended.error(messages::job_state(&job)).into());
    }
    let job = job.id;
    if args.stop {
        return stop::all(&job, printer).await;
    }
    if args.background {
        return background::serve(&job, &args.ports, globals, client, printer).await;
    }
    if args.detach {
        for forwarded in in_background(&job, &args.ports, globals, client)? {
            forwarded.print(printer, false)?;
        }
        return Ok(Exit::Done);
    }
    let forward = |ports| forward(client.clone(), job.clone(), ports, *printer, false);
    try_join_all(args.ports.into_iter().map(forward)).await?;
    let (_, job) = client.find(&job).await?;
    printer.message(&messages::job_state(&job));
    Ok(Exit::Done)
}

/// Forwards a port until the job has ended. `is_attached` says that the job's own output is printed
/// on standard output.
pub(super) async fn forward(
    client: Client,
    job: String,
    ports: Ports,
    printer: Printer,
    is_attached: bool,
) -> Result<(), Failure> {
    // After a restart on another node, somebody else may have the port there.
    while Box::pin(forward_attempt(&client, &job, ports, printer, is_attached)).await? {}
    Ok(())
}

/// Forwards a port of the current attempt. Returns whether the job continues elsewhere.
async fn forward_attempt(
    client: &Client,
    job: &str,
    ports: Ports,
    printer: Printer,
    is_attached: bool,
) -> Result<bool, Failure> {
    let Ports { local, remote } = ports;
    let mut notice = Notice::new(&printer, false);
    let waits = || format!("waiting until something listens on port {remote} in job {job}");
    let opens = async |home: &Client, job: &str| home.port_opens(job, remote).await;
    if notice.during(waits, reach(client, job, true, opens)).await?.is_none() {
        return Ok(false);
    }
    let node = client.find(job).await?.1.node;
    let is_here = node.is_some() && node == Some(client.status().await?.node);
    // Not earlier: if the job runs on this machine, it needs the port itself.
    let (listeners, port) = match is_here && local == remote {
        true => (Vec::new(), local),
        false => listen(local).await?,
    };
    if port != local {
        printer.message(&format!("port {local} is in use on this machine; using {port} instead"));
    }
    Forwarded::new(job, Ports { local: port, remote }).print(&printer, is_attached)?;
    let connect = async |home: &Client, job: &str| home.access(job, Some(remote)).await;
    Ok(pass_on(&listeners, (client, job), &connect, ended(client, job, node)).await)
}

/// Listens for a port on which a running job listens already. The returned future forwards it until
/// the job has ended or has left its node.
pub(super) async fn open(
    client: Client,
    job: String,
    remote: u16,
) -> Result<(Forwarded, impl Future<Output = ()>), Failure> {
    let (home, found) = client.find(&job).await?;
    home.port_opens(&found.id, remote).await?;
    let (listeners, local) = listen(remote).await?;
    let forwarded = Forwarded::new(&found.id, Ports { local, remote });
    let serve = async move {
        let (client, job) = (&client, found.id.as_str());
        let connect = async |home: &Client, job: &str| home.access(job, Some(remote)).await;
        pass_on(&listeners, (client, job), &connect, ended(client, job, found.node)).await;
    };
    Ok((forwarded, serve))
}

/// Joins each connection to these listeners with a stream to the job, until `ended` returns.
async fn pass_on<T>(
    listeners: &[TcpListener],
    (client, job): (&Client, &str),
    connect: &impl AsyncFn(&Client, &str) -> Result<Attached, ClientError>,
    ended: impl Future<Output = T>,
) -> T {
    let mut connections = FuturesUnordered::new();
    tokio::pin!(ended);
    loop {
        tokio::select! {
            user = accept(listeners),
                if !listeners.is_empty() && connections.len() < CONNECTIONS_MAX =>
            {
                connections.push(async {
                    if !local_peer::is_own(&user).await {
                        return stderr::message(NOT_OWN);
                    }
                    // Without a stream, the user sees that the connection is closed.
                    if let Ok(Some(stream)) = reach(client, job, false, connect).await {
                        join(user, stream).await;
                    }
                });
            }
            Some(()) = connections.next() => {}
            end = &mut ended => return end,
        }
    }
}

/// Listens on a port of localhost, or on one of the next if it is in use.
pub(super) async fn listen(wished: u16) -> io::Result<(Vec<TcpListener>, u16)> {
    let last = wished.saturating_add(PORTS_TRIED);
    for port in (wished..=last).chain([0]) {
        match listen_on(port).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse && port > 0 => {}
            Err(error) if error.kind() == ErrorKind::PermissionDenied && port > 0 => {}
            listeners => return listeners,
        }
    }
    Err(ErrorKind::AddrInUse.into())
}

/// Listens on both addresses of localhost. Otherwise a browser could reach another program with the
/// same URL.
pub(super) async fn listen_on(port: u16) -> io::Result<(Vec<TcpListener>, u16)> {
    let first = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let port = first.local_addr()?.port();
    match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
        Ok(second) => Ok((vec![first, second], port)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(error),
        // This machine has no IPv6.
        Err(_) => Ok((vec![first], port)),
    }
}

/// Makes a request about a port of the job. Repeats it while the job cannot be reached, and with
/// `waits` also until it has started and something listens there. `None` if the job has ended.
async fn reach<T>(
    client: &Client,
    job: &str,
    waits: bool,
    request: impl AsyncFn(&Client, &str) -> Result<T, ClientError>,
) -> Result<Option<T>, ClientError> {
    let until = clock::now() + REACHED_WITHIN;
    let mut wait = Wait::short("the port of a job");
    loop {
        let error = match client.at_home(job, &request).await {
            Ok(done) => return Ok(Some(done)),
            Err(error) => error,
        };
        let is_early = match &error {
            ClientError::Api(error) if error.is(Code::Ended) => return Ok(None),
            ClientError::Api(error) => error.is(Code::NotRunning) || error.is(Code::PortClosed),
            _ => false,
        };
        let is_busy = matches!(&error, ClientError::Api(error) if error.is(Code::TooManyRequests));
        let is_temporary = error.is_temporary() || is_busy;
        if !(is_early && waits || is_temporary && clock::now() < until) {
            return Err(error);
        }
        wait.pause().await;
    }
}

/// Waits until the job has ended or has left this node. Returns whether it continues.
async fn ended(client: &Client, job: &str, node: Option<String>) -> bool {
    let mut wait = Wait::short("the home of a job with a forwarded port");
    loop {
        match client.at_home(job, async |home, job| home.wait(job).await).await {
            Ok(job) if job.state.is_ended() => return false,
            Ok(job) if job.node != node => return true,
            Ok(_) => {}
            // The job is unknown: there is nothing to forward to.
            Err(error) if !error.is_temporary() => return false,
            Err(_) => wait.pause().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_has_the_same_number_here_unless_another_one_is_given() {
        let ports = |text: &str| text.parse::<Ports>().map(|it| (it.local, it.remote));
        assert_eq!(ports("8888"), Ok((8888, 8888)));
        assert_eq!(ports("9000:8888"), Ok((9000, 8888)));
        for wrong in ["", "0", "65536", "a:1", "1:", "1:2:3"] {
            assert!(ports(wrong).is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn if_a_port_is_in_use_the_next_free_one_is_taken() {
        let (first, port) = listen(0).await.unwrap();
        let (_second, next) = listen(port).await.unwrap();
        assert!(port != next && !first.is_empty());
    }
}
