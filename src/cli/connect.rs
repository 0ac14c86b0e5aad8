//! `gpuvine connect`

pub(super) mod running;

use std::io::{self, BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::sync::Arc;

use hyper::Uri;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use self::running::{describe, lock, stop};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use super::{forward, services};
use crate::api::client::{Client, RESTARTS_WITHIN};
use crate::api::services::ServiceView;
use crate::api::{Code, messages};
use crate::model::shell_command::ShellCommand;
use crate::proxy::local_peer::Account;
use crate::proxy::models::Models;
use crate::proxy::named::Named;
use crate::proxy::pool::Pool;
use crate::proxy::{self, Audience, Guard};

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
    /// The port on localhost; 0 for any free port [default: derived from the service's name]
    #[arg(short, long)]
    port: Option<u16>,
    /// Accept HTTP requests from other machines; callers need a key from `gpuvine services add-key`
    #[arg(long, value_parser = address, value_name = "[IP:]PORT", conflicts_with = "port")]
    listen: Option<SocketAddr>,
    /// Pass the API key in your requests on to the service, whose owner can read it
    #[arg(long, requires = "name")]
    pass_key: bool,
    /// Let this web page call the address, e.g. http://localhost:3000; can be repeated
    #[arg(long, value_parser = origin, value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "clap prints this comment as it is")]
    origin: Vec<String>,
    /// Return at once; the address works until --stop, or until this machine is shut down
    #[arg(short, long)]
    detach: bool,
    /// Close the background connections to this service; with --port or --listen, only that address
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

/// An origin as browsers send it: without a path, and without the usual port of its scheme.
fn origin(text: &str) -> Result<String, String> {
    let url = text.trim().parse::<Uri>().ok();
    let parts = url.as_ref().and_then(|url| url.scheme_str().zip(url.authority()));
    let (scheme, host) = parts.ok_or("example: http://localhost:3000")?;
    Ok(match (scheme, host.port_u16()) {
        ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{}", host.host()),
        _ => format!("{scheme}://{host}"),
    })
}

/// What `--json` prints.
#[derive(Clone, Serialize, Deserialize)]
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

    /// The arguments that say what passes.
    fn options(&self) -> Vec<String> {
        let origins = self.origin.iter().map(|origin| format!("--origin={origin}"));
        origins.chain(self.pass_key.then(|| "--pass-key".into())).collect()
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
        return stop(&args, client, printer).await;
    }
    let service = services::find(args.name.as_slice(), client, printer).await?.pop();
    let service = service.as_ref();
    let owners = services::owners(client).await?;
    let audience = audience(&args, service, printer)?;
    // Each command with a free port is on its own, and one in the foreground needs no home.
    let is_kept = args.detach || args.background;
    let mut file = match is_kept {
        true => Some(running::file(&args, client)?),
        false => running::file(&args, client).ok().filter(|_| args.port != Some(0)),
    };
    if let Some(file) = &file
        && let Some(running) = lock(file).await?
    {
        check_running(&running, &args, service, printer)?;
        let connected = running.connected;
        if args.detach && !connected.detached {
            printer.message("the address ends with the `gpuvine connect` in another terminal");
        }
        printer.message(&format!("process {} keeps this address open already", connected.pid));
        return print(&connected);
    }
    let (listeners, connected) = listen(&args, service, printer).await?;
    let shown = match service {
        Some(_) => Vec::new(),
        None => show_owners(client, printer).await?,
    };
    if args.detach {
        drop((listeners, file));
        let child = globals
            .in_background(client, "connect")?
            .args(args.options())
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
        describe(file, &args, service, client, &connected)?;
    }
    print(&connected)?;
    crate::runtime::raise_open_files();
    let client = client.clone().retry_for(RESTARTS_WITHIN);
    let guard = Guard { audience, origins: args.origin.clone() };
    match service {
        Some(service) => {
            let named = Named::new(client, Pool::default(), service.clone(), args.pass_key);
            proxy::serve(listeners, guard, Arc::new(named)).await;
        }
        None => proxy::serve(listeners, guard, Arc::new(Models::new(client, owners, shown))).await,
    }
    Ok(Exit::Done)
}

/// Says which other users would get the requests for which models. Returns all services.
async fn show_owners(client: &Client, printer: &Printer) -> Result<Vec<ServiceView>, Failure> {
    let all = services::all(client, printer).await?;
    for service in all.iter().filter(|service| !service.own && !service.models.is_empty()) {
        printer.message(&format!("{} serves {}", service.owner, messages::list(&service.models)));
    }
    Ok(all)
}

/// Refuses to reuse a process that does something else than these arguments ask for.
fn check_running(
    running: &running::Running,
    args: &Args,
    service: Option<&ServiceView>,
    printer: &Printer,
) -> Result<(), Failure> {
    let address = &running.connected.address;
    let stop = ShellCommand::new("gpuvine connect --stop").args(args.words());
    let hint = format!("end it first: {stop}");
    if running.options != args.options() {
        let told = format!("{address} is open with another --origin or --pass-key");
        return Err(Failure::usage(told).hint(hint));
    }
    if let Some((before, service)) = running.service.as_ref().zip(service)
        && *before != service.full_name()
    {
        return Err(Failure::usage(format!("{address} still leads to {before}")).hint(hint));
    }
    if running.daemon.is_none() {
        printer.message(&format!(
            "gpuvine 0.2 has opened {address}, so your keys and cookies pass; {hint}"
        ));
    }
    Ok(())
}

fn audience(
    args: &Args,
    service: Option<&ServiceView>,
    printer: &Printer,
) -> Result<Audience, Failure> {
    let Some(address) = args.listen else { return Ok(Audience::Account(Account::own())) };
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
    if let Some(name) = service.filter(|service| !keys.open(service)).map(ServiceView::full_name) {
        let add = ShellCommand::new("gpuvine services add-key NAME --service").arg(&name);
        printer.message(&format!("none of your keys opens {name}: create one with `{add}`"));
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
