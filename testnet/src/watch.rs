//! `testnet watch`: the page of `gpuvine web` over a simulated mesh, with a picture of its links.
//!
//! The mesh is the simulator's world, so its nodes run the daemon's core. [`run`] adds users and
//! clicks to it, [`recording`] keeps what the picture shows, and [`player`] moves through both in
//! either direction. The picture is drawn by the modules in `watch/page/`.

mod player;
mod recording;
mod routes;
mod run;
mod simulation;
mod tables;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use gpuvine::cli::web::{Extension, Server};
use tokio::net::UnixListener;

use self::simulation::Simulation;
use self::workload::Setup;
use crate::console::{print, tell};

/// The sizes of a mesh. With fewer nodes, users would share a home. More could not be told apart.
const NODES: std::ops::RangeInclusive<usize> = 10..=1_000;

const PAGE: Extension = Extension {
    script: include_str!("watch/page/extension.js"),
    style: include_str!("watch/page/extension.css"),
    modules: &[
        ("panel.js", include_str!("watch/page/panel.js")),
        ("picture.js", include_str!("watch/page/picture.js")),
        ("replay.js", include_str!("watch/page/replay.js")),
        ("transport.js", include_str!("watch/page/transport.js")),
    ],
};

#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    /// Number of nodes, from 10 to 1000
    #[arg(long, value_name = "N", default_value_t = 100)]
    nodes: usize,
    /// Decides the machines, the jobs and the delays of messages
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Listen on this port of localhost; by default on any free one
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Give each node eight GPUs, and submit so many jobs at the start, each for a whole node and a
    /// day; at most 100000
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    jobs: Option<u32>,
    /// Also listen on this socket, for `gpuvine --socket PATH top`
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

impl Watch {
    pub(crate) fn run(self) -> ExitCode {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        match runtime.context("cannot start the runtime").and_then(|it| it.block_on(self.serve())) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                tell(&format!("{error:#}"));
                ExitCode::FAILURE
            }
        }
    }

    async fn serve(self) -> Result<()> {
        let Self { nodes, seed, port, jobs, socket } = self;
        let (least, most) = (NODES.start(), NODES.end());
        ensure!(NODES.contains(&nodes), "--nodes {nodes}: must be from {least} to {most}");
        let port = port.unwrap_or(0);
        let server = match Server::bind(port).await {
            Ok(server) => server,
            Err(error) => bail!("cannot listen on port {port}: {error}; choose another --port"),
        };
        let setup = Setup { nodes, seed, jobs };
        let simulation = Simulation::start(setup).context("cannot start a thread")?;
        if let Some(path) = socket {
            let cannot = || format!("cannot listen on {}; choose another --socket", path.display());
            let listener = UnixListener::bind(&path).with_context(cannot)?;
            tokio::spawn(axum::serve(listener, routes::routes(simulation.clone())).into_future());
        }
        print(&server.link());
        tell(&format!("open this link to watch {nodes} nodes with seed {seed}; Ctrl-C ends this"));
        if cfg!(debug_assertions) && nodes > 200 {
            tell("a debug build is slow with so many nodes; use `cargo run --release`");
        }
        tokio::select! {
            served = server.serve(routes::routes(simulation.clone()), Some(PAGE)) => Ok(served?),
            () = simulation.ended() => bail!("the simulation of seed {seed} has crashed"),
            _ = tokio::signal::ctrl_c() => Ok(()),
        }
    }
}
