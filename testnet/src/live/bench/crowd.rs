//! Many daemons on few cores: they join one by one, restart at once, or are starved.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::figures::Figure;
use crate::live::mesh::{Mesh, Program, without_gpus};
use crate::live::talk::Talk;
use crate::live::witness::Witnesses;
use crate::stopwatch::Stopwatch;

const JOINED_WITHIN: Duration = Duration::from_mins(8);
const WHOLE_WITHIN: Duration = Duration::from_mins(3);
/// A starved daemon runs for one slice in each round. That is less than an idle one needs.
const SLICE: Duration = Duration::from_millis(5);
const ROUND: Duration = Duration::from_secs(3);
const ROUNDS: usize = 20;

/// A mesh whose first node has the GPUs.
pub(super) struct Crowd(Mesh);

impl Crowd {
    /// Each node joins with its own ticket.
    pub(super) async fn join(
        program: &Program,
        nodes: usize,
        talk: &Talk,
    ) -> Result<(Self, Vec<Figure>)> {
        let mut this = Self(Mesh::start(program, &[("n1", "sim:4xA100-80G")]).await?);
        let witnesses = Witnesses::submit(&this.0, &this.0.nodes[0], "joins").await?;
        let (watch, mut figures) = (Stopwatch::start(), Vec::new());
        let numbers: Vec<usize> = (2..=nodes).collect();
        for numbers in numbers.chunks(nodes.div_ceil(4).max(1)) {
            let before = this.0.cpu_seconds()?;
            for number in numbers {
                this.0.add(program, &format!("n{number}"), &["--gpus", without_gpus()]).await?;
                if watch.ms() > JOINED_WITHIN.as_secs_f64() * 1_000.0 {
                    bail!("only {number} nodes have joined after {JOINED_WITHIN:?}");
                }
            }
            let (after, size) = (this.0.cpu_seconds()?, this.0.nodes.len());
            // The first node also makes the tickets.
            let used = before.iter().zip(after).skip(1).map(|(before, after)| after - before);
            let each = used.map(|secs| secs * 1_000.0 / numbers.len() as f64).collect();
            figures.extend(Figure::of(
                &format!("CPU of a member for a join, up to {size}"),
                each,
                "ms",
            ));
            let (secs, closed) = (watch.ms() / 1_000.0, this.closed_links()?);
            talk.done(&format!("{size} nodes after {secs:.1} s, {closed} closed links"));
        }
        figures.extend(this.settle(&format!("{nodes} nodes join"), &watch, witnesses).await?);
        Ok((this, figures))
    }

    /// Kills all daemons, and starts them at once.
    pub(super) async fn restart(&mut self) -> Result<Vec<Figure>> {
        let witnesses = Witnesses::submit(&self.0, &self.0.nodes[0], "restart").await?;
        try_join_all(self.0.nodes.iter_mut().map(|node| node.kill())).await?;
        let watch = Stopwatch::start();
        try_join_all(self.0.nodes.iter_mut().map(|node| node.start(None))).await?;
        self.settle("all restart", &watch, witnesses).await
    }

    /// Gives the daemons almost no processor time for a minute.
    pub(super) async fn starve(&self) -> Result<Vec<Figure>> {
        let nodes = &self.0.nodes;
        let witnesses = Witnesses::submit(&self.0, &nodes[0], "starve").await?;
        nodes.iter().try_for_each(|node| node.signal(Signal::STOP))?;
        let mut turns = tokio::time::interval(ROUND / nodes.len() as u32);
        for node in nodes.iter().cycle().take(ROUNDS * nodes.len()) {
            turns.tick().await;
            node.signal(Signal::CONT)?;
            sleep(SLICE).await;
            node.signal(Signal::STOP)?;
        }
        let watch = Stopwatch::start();
        nodes.iter().try_for_each(|node| node.signal(Signal::CONT))?;
        self.settle("after a starved minute", &watch, witnesses).await
    }

    /// Waits until a job has run in a whole mesh.
    async fn settle(
        &self,
        what: &str,
        watch: &Stopwatch,
        witnesses: Witnesses,
    ) -> Result<Vec<Figure>> {
        let term = timeout(WHOLE_WITHIN, self.whole()).await;
        let term =
            term.with_context(|| format!("{what}: the mesh is not whole after {WHOLE_WITHIN:?}"))??;
        let last = self.0.nodes.last().context("there are no daemons")?;
        last.output(&["run", "-q", "--gpus=0", "--node=n1", "--", "true"]).await?;
        let took = watch.ms();
        witnesses.check(&self.0.nodes[0]).await?;
        Ok(vec![
            Figure::new(format!("{what}: a job has run in a whole mesh"), took, "ms"),
            Figure::new(format!("{what}: terms so far"), term as f64, ""),
            Figure::new(format!("{what}: closed links so far"), self.closed_links()? as f64, ""),
        ])
    }

    /// Waits until all nodes in a row see all others and the same controller. Returns its term.
    async fn whole(&self) -> Result<u64> {
        let nodes = &self.0.nodes;
        let (mut at, mut in_a_row, mut followed) = (0, 0, (0, String::new()));
        while in_a_row < nodes.len() {
            let status = nodes[at % nodes.len()].client().status().await?;
            let Some(controller) =
                status.controller.filter(|_| status.members_alive == nodes.len())
            else {
                in_a_row = 0;
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            let before = std::mem::replace(&mut followed, (controller.term, controller.id));
            in_a_row = if before == followed { in_a_row + 1 } else { 1 };
            at += 1;
        }
        Ok(followed.0)
    }

    fn closed_links(&self) -> Result<usize> {
        let logs = self.0.nodes.iter().map(|node| std::fs::read_to_string(node.log()));
        logs.map(|log| Ok(log?.matches("link closed").count())).sum()
    }
}
