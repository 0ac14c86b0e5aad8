//! Forwards ports from a process in the background, which ends with the job.
//!
//! It is a process of the user and not a part of the daemon, which may run as root. It keeps its
//! ports while the daemon is restarted.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use futures::future::select_all;

use super::stop::StopPipe;
use super::{Forwarded, Ports, listen, pass_on};
use crate::api::Code;
use crate::api::client::{Client, FOLLOW_AGAIN, FOLLOWED_FOR};
use crate::cli::args::Globals;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::clock;
use crate::model::time::Duration;

/// Added to the port here if the job may run on this machine: it needs that port itself then.
const OFFSET: u16 = 10_000;

/// For how long the daemon may not know the job: it may have a new home that is out of reach.
const UNKNOWN_MAX: Duration = Duration::from_mins(10);

/// Starts that process, and returns when it listens.
pub(in crate::cli) fn start(
    job: &str,
    ports: &[Ports],
    globals: &Globals,
    client: &Client,
) -> Result<Vec<Forwarded>, Failure> {
    let mut command = globals.in_background(client, "forward")?;
    command.arg(job).args(ports.iter().map(Ports::to_string)).stdout(Stdio::piped());
    let line = command.spawn()?.stdout.and_then(|told| BufReader::new(told).lines().next()?.ok());
    line.and_then(|line| serde_json::from_str(&line).ok()).ok_or_else(|| {
        let told = Code::NotForwarded.error("cannot forward the ports in the background");
        told.hint(format!("to see why: gpuvine forward {job} PORT")).into()
    })
}

/// The work of that process.
pub(super) async fn serve(
    job: &str,
    ports: &[Ports],
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let needed = client.find(job).await?.1.gpus_needed as usize;
    let may_run_here = client.nodes().await?.iter().any(|it| it.me && it.gpus_total >= needed);
    let (mut all, mut served) = (Vec::new(), Vec::new());
    for &Ports { local, remote } in ports {
        let offset = if may_run_here && local == remote { OFFSET } else { 0 };
        let (listeners, local) = listen(local.checked_add(offset).unwrap_or(0)).await?;
        all.push(Forwarded::new(job, Ports { local, remote }));
        served.push(Box::pin(async move {
            let connect = async |home: &Client, job: &str| {
                // Fails if another job has the port.
                home.port_opens(job, remote).await?;
                home.access(job, Some(remote)).await
            };
            pass_on(&listeners, (client, job), &connect, ended(job, globals, client)).await
        }));
    }
    let mut stop_pipe = StopPipe::create(job);
    printer.line(&serde_json::to_string(&all).map_err(std::io::Error::other)?)?;
    tokio::select! {
        // The command line has at least one port.
        (exit, ..) = select_all(served) => exit,
        () = stop_pipe.requested() => Ok(Exit::Done),
    }
}

/// Waits until a job has ended, or its daemon is gone for good.
pub(in crate::cli) async fn ended(
    job: &str,
    globals: &Globals,
    client: &Client,
) -> Result<Exit, Failure> {
    let (folder, mut answered) = (globals.own_folder(client)?, clock::now());
    loop {
        match client.at_home(job, async |home, job| home.wait(job).await).await {
            Ok(job) if job.state.is_ended() => return Ok(Exit::Done),
            Ok(_) => answered = clock::now(),
            Err(error) => {
                let is_gone = folder.as_ref().is_some_and(|folder| !folder.exists());
                let limit = if error.is_temporary() { FOLLOWED_FOR } else { UNKNOWN_MAX };
                if is_gone || clock::now().since(answered) > limit {
                    return Err(error.into());
                }
                clock::sleep_until(Some(clock::now() + FOLLOW_AGAIN)).await;
            }
        }
    }
}
