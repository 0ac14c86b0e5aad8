//! Users on every node that submit one task after the other while the mesh has faults.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use gpuvine::api::client::Client;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::witness::{Told, Witness};
use crate::live::mesh::{self, Mesh};

/// How long one task may take, including faults.
const PATIENCE: Duration = Duration::from_secs(120);

/// `gpuvine` exits with this code if no daemon is running.
const NO_DAEMON: i32 = 3;

/// One user on each node.
#[derive(Debug)]
pub(crate) struct Load {
    stop: watch::Sender<bool>,
    users: JoinSet<Result<Vec<Told>>>,
    /// Number of tasks that have succeeded.
    ended: watch::Sender<usize>,
}

impl Load {
    /// Starts a user on every node. Each task takes `seconds`.
    pub(crate) fn start(mesh: &Mesh, witness: &Witness, seconds: f64) -> Self {
        let (stop, stopping) = watch::channel(false);
        let ended = watch::Sender::new(0);
        let mut users = JoinSet::new();
        for node in &mesh.nodes {
            let (name, call, witness) = (node.name.clone(), node.caller(), witness.clone());
            let submit = move |number| {
                let job = format!("{name}-{number}");
                let command = call(&witness.run(&job, seconds));
                (job, command)
            };
            users.spawn(user(node.client(), submit, stopping.clone(), ended.clone()));
        }
        Self { stop, users, ended }
    }

    /// Waits until `more` further tasks have succeeded.
    pub(crate) async fn goes_on(&self, more: usize) -> Result<()> {
        let mut ended = self.ended.subscribe();
        let wanted = *ended.borrow() + more;
        let wait = ended.wait_for(|count| *count >= wanted);
        tokio::time::timeout(mesh::PATIENCE, wait).await.context("no progress in time")??;
        Ok(())
    }

    /// Stops submitting, waits for the remaining tasks, and returns how each one ended.
    pub(crate) async fn stop(mut self) -> Result<Vec<Told>> {
        self.stop.send_replace(true);
        let mut told = Vec::new();
        while let Some(user) = self.users.join_next().await {
            told.extend(user??);
        }
        Ok(told)
    }
}

async fn user(
    home: Client,
    submit: impl Fn(usize) -> (String, Command) + Send,
    stopping: watch::Receiver<bool>,
    ended: watch::Sender<usize>,
) -> Result<Vec<Told>> {
    let mut all = Vec::new();
    for number in 0.. {
        if *stopping.borrow() {
            break;
        }
        let (job, mut command) = submit(number);
        let output = command.stdin(Stdio::null()).output();
        let Ok(output) = tokio::time::timeout(PATIENCE, output).await else {
            let seen = home.jobs(true).await?.into_iter().find(|seen| seen.name == job);
            bail!("{job} did not end in time; its home reports {seen:#?}");
        };
        let output = output?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        match output.status.code() {
            // The daemon is restarting.
            Some(NO_DAEMON) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
            Some(0) => ended.send_modify(|count| *count += 1),
            _ => {}
        }
        all.push(Told { job, code: output.status.code(), stderr });
    }
    Ok(all)
}
