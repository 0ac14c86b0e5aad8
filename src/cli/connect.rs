//! `gpuvine connect`

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Seek as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::sync::Arc;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::{forward, services};
use crate::api::Code;
use crate::api::client::{Client, RESTARTS_WITHIN};
use crate::api::services::{ServiceView, choose};
use crate::client::progress::TRY_AGAIN;
use crate::proxy::models::Models;
use crate::proxy::{self, Audience, Named};

/// The ports from which a service gets one. Neither tasks nor outgoing connections get these.
const PORTS: std::ops::Range<u16> = 12_000..18_000;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
\x20 gpuvine connect chat
\x20 export OPENAI_BASE_URL=$(gpuvine connect -d)
\x20 gpuvine connect chat --listen 0.0.0.0:8000")]
pub(crate) struct Args {
    /// The service [default: all models that you may call, as one OpenAI-compatible server]
    #[arg(value_name = "[OWNER/]NAME")]
    name: Option<String>,
    /// The port on localhost; 0 for a free one [default: one that follows from the name]
    #[arg(short, long)]
    port: Option<u16>,
    /// Accept HTTP requests of other machines, with a key of `gpuvine services add-key`
    #[arg(long, value_parser = address, value_name = "[IP:]PORT", conflicts_with = "port")]
    listen: Option<SocketAddr>,
    /// Return at once; the address works until --stop, or until this machine is shut down
    #[arg(short, long)]
    detach: bool,
    /// End what -d has started with the same arguments
    #[arg(long, conflicts_with = "detach")]
    stop: bool,
    /// This is the process that -d starts
    #[arg(long, hide = true)]
    background: bool,
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let any = text.trim_start_matches(':').parse().map(|port| (Ipv4Addr::UNSPECIFIED, port).into());
    let named = |_| text.replace("localhost", "127.0.0.1").parse();
    any.or_else(named).map_err(|_| "examples: 8000, 192.168.1.5:8000".into())
}

/// What `--json` prints.
#[derive(Serialize, Deserialize)]
struct Connected {
    /// A URL, or `HOST:PORT` for another protocol than HTTP.
    address: String,
    port: u16,
    /// The process that listens.
    pid: u32,
    detached: bool,
}

impl Args {
    /// The arguments that say what is connected, and where.
    fn words(&self) -> Vec<String> {
        let port = self.port.map(|port| format!("--port={port}"));
        let listen = self.listen.map(|address| format!("--listen={address}"));
        port.into_iter().chain(listen).chain(self.name.clone()).collect()
    }

    /// The file that the process for these arguments locks, and in which it describes itself.
    fn file(&self, client: &Client) -> Result<File, Failure> {
        let folder = services::keys()?.0.with_file_name("connections");
        // A home directory may be shared by several machines.
        let what = format!("{:?} {:?} {:?}", hostname::get()?, client.socket(), self.words());
        fs::create_dir_all(&folder)?;
        let path = folder.join(&blake3::hash(what.as_bytes()).to_hex()[..16]);
        Ok(File::options().create(true).truncate(false).read(true).write(true).open(path)?)
    }
}

pub(super) async fn run(
    args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let print = |connected: &Connected| match args.background {
        true => printer.line(&serde_json::to_string(connected).map_err(io::Error::other)?),
        false => printer.value(connected, |connected| connected.address.clone()),
    };
    if args.stop {
        return stop(&args.file(client)?, printer).await;
    }
    let all = services::all(client, printer).await?;
    let service = args
        .name
        .as_ref()
        .map(|name| choose(&all, name, |service| service.is_named(name)))
        .transpose()?;
    let audience = audience(&args, service, printer)?;
    // Each command with a free port is on its own, and one in the foreground needs no home.
    let is_kept = args.detach || args.background;
    let mut file = match is_kept {
        true => Some(args.file(client)?),
        false => args.file(client).ok().filter(|_| args.port != Some(0)),
    };
    if let Some(file) = &file
        && let Some(connected) = lock(file).await?
    {
        if args.detach && !connected.detached {
            printer.message("the address ends with the `gpuvine connect` in another terminal");
        }
        printer.message(&format!("process {} keeps this address open already", connected.pid));
        return print(&connected);
    }
    let (listeners, connected) = listen(&args, service, printer).await?;
    if args.detach {
        drop((listeners, file));
        let child = globals
            .in_background(client, "connect")?
            .args(args.words())
            .stdout(Stdio::piped())
            .spawn()?;
        let line = child.stdout.and_then(|told| BufReader::new(told).lines().next()?.ok());
        let failed = |_| {
            Code::CannotListen
                .error("cannot listen in the background: run it without -d to see why")
        };
        return print(&serde_json::from_str(&line.unwrap_or_default()).map_err(failed)?);
    }
    if let Some(file) = &mut file {
        file.write_all(&serde_json::to_vec(&connected).map_err(io::Error::other)?)?;
    }
    print(&connected)?;
    crate::runtime::raise_open_files();
    let client = client.clone().retry_for(RESTARTS_WITHIN);
    match service {
        Some(service) => {
            proxy::serve(listeners, audience, Arc::new(Named(client, service.clone()))).await;
        }
        None => proxy::serve(listeners, audience, Arc::new(Models::new(client))).await,
    }
    Ok(Exit::Done)
}

/// Locks and empties the file of a connection, or returns the process that has it.
async fn lock(mut file: &File) -> io::Result<Option<Connected>> {
    loop {
        file.rewind()?;
        match file.try_lock() {
            Ok(()) => return file.set_len(0).map(|()| None),
            Err(fs::TryLockError::Error(error)) => return Err(error),
            Err(fs::TryLockError::WouldBlock) => match serde_json::from_reader(file) {
                Ok(connected) => return Ok(Some(connected)),
                // That process is just starting.
                Err(_) => tokio::time::sleep(TRY_AGAIN).await,
            },
        }
    }
}

async fn stop(file: &File, printer: &Printer) -> Result<Exit, Failure> {
    let connected = lock(file)
        .await?
        .ok_or_else(|| Code::NotRunning.error("no `gpuvine connect` runs with these arguments"))?;
    if let Some(pid) = i32::try_from(connected.pid).ok().and_then(Pid::from_raw) {
        kill_process(pid, Signal::KILL).map_err(io::Error::from)?;
        file.lock()?;
    }
    printer.value(&connected, |connected| format!("{} is closed", connected.address))
}

fn audience(
    args: &Args,
    service: Option<&ServiceView>,
    printer: &Printer,
) -> Result<Audience, Failure> {
    let Some(address) = args.listen else { return Ok(Audience::Account(geteuid().as_raw())) };
    if let Some(ServiceView { name, .. }) =
        service.filter(|service| service.proven && !service.http)
    {
        return Err(Failure::usage(format!(
            "--listen needs HTTP for its keys, and {name} speaks another protocol"
        )));
    }
    let keys = services::keys()?;
    if keys.names().is_empty() {
        return Err(Failure::usage(
            "--listen needs a key: create one with `gpuvine services add-key NAME`",
        ));
    }
    if !address.ip().is_loopback() {
        printer.message(
            "keys and requests reach this address without encryption: use a network that you trust",
        );
    }
    Ok(Audience::Keys(keys))
}

async fn listen(
    args: &Args,
    service: Option<&ServiceView>,
    printer: &Printer,
) -> Result<(Vec<TcpListener>, Connected), Failure> {
    let failed = |error| {
        Code::CannotListen.error(format!("cannot listen for {}: {error}", args.words().join(" ")))
    };
    let listeners = match (args.listen, args.port) {
        (Some(address), _) => vec![TcpListener::bind(address).await.map_err(failed)?],
        (None, Some(port)) => forward::listen_on(port).await.map_err(failed)?.0,
        (None, None) => {
            let whose = format!(
                "{} {}",
                geteuid().as_raw(),
                service.map(ServiceView::full_name).unwrap_or_default()
            );
            let [high, low, ..] = *blake3::hash(whose.as_bytes()).as_bytes();
            let wished = PORTS.start + u16::from_be_bytes([high, low]) % (PORTS.end - PORTS.start);
            let (listeners, port) = forward::listen(wished).await.map_err(failed)?;
            if port != wished {
                printer.message(&format!(
                    "port {wished} is in use on this machine; using {port} instead"
                ));
            }
            listeners
        }
    };
    let bound = listeners[0].local_addr()?;
    let host = match args.listen {
        Some(_) if bound.ip().is_unspecified() => {
            format!("{}:{}", hostname::get()?.display(), bound.port())
        }
        Some(_) => bound.to_string(),
        None => format!("localhost:{}", bound.port()),
    };
    let address = match service {
        Some(service) if service.proven && !service.http => host,
        Some(_) => format!("http://{host}"),
        None => format!("http://{host}/v1"),
    };
    Ok((
        listeners,
        Connected {
            address,
            port: bound.port(),
            pid: std::process::id(),
            detached: args.background,
        },
    ))
}
