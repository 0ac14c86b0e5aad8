//! `gpuvine web`: the mesh as a page in a browser.
//!
//! [`Server`] serves the page and guards everything else. Requests below `/v1/` go to the daemon
//! (`daemon.rs`), and those below `/web/` do what commands such as `logs`, `cp` and `cancel` do
//! (`jobs.rs`), or list the services (`services.rs`). The page itself is in `web/page/`; it has no
//! build step.

mod answer;
mod assets;
mod daemon;
mod jobs;
mod proxy;
mod server;
mod services;
mod worker;

use serde_json::json;

pub use self::assets::Extension;
pub use self::server::Server;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::Code;
use crate::api::client::Client;
use crate::signals::Signals;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine web\n  ssh -t -L 7070:localhost:7070 SERVER gpuvine web --port 7070\n  gpuvine web --port 8265 --url https://hub.example.org/user/ada/proxy/8265/\n\nOpen the link that it prints. Anyone on this machine who has the link can read, cancel and repeat your jobs, until you end the command."
)]
pub(crate) struct Args {
    /// Listen on this port of localhost; by default on any free one
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The URL at which a proxy serves that port, if its host is not localhost
    #[arg(long, value_name = "URL", requires = "port")]
    url: Option<proxy::ProxyUrl>,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    // Without a daemon the page would be empty, so that is reported here.
    client.status().await?;
    let port = args.port.unwrap_or(0);
    let mut server = Server::bind(port).await.map_err(|error| {
        let told = format!("cannot listen on port {port} of localhost: {error}");
        Code::CannotListen.error(told).hint("choose another one with --port")
    })?;
    server.proxy = args.url;
    let mut signals = Signals::new()?;
    let link = server.link();
    printer.value(&json!({ "url": link }), |_| link.clone())?;
    if !printer.json {
        printer.message("open this link in a browser, and keep it to yourself; Ctrl-C ends this");
    }
    // The page shows what it waits for.
    let client = client.clone().tell(|_| ());
    let (worker, work) = worker::start(client.clone());
    let api =
        daemon::routes(client).merge(services::routes(worker.clone())).merge(jobs::routes(worker));
    tokio::select! {
        served = server.serve(api, None) => served?,
        () = work => {}
        // Returning removes the copies of files that are on their way to the page.
        _ = signals.next() => {}
    }
    Ok(Exit::Done)
}
