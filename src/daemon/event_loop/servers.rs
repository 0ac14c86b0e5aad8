//! Hands jobs to the other server before this one stops, and takes those of one that is lost.

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::EventLoop;
use crate::clock;
use crate::clock::Wait;
use crate::core::node::{Input, Node};
use crate::daemon::inbox::{AboutServers, Inbox, Request};
use crate::model::compat::sentences::Drain;
use crate::model::outbox::Outbox;
use crate::model::time::Duration;
use crate::spawn;

/// How long a node that is drained or stops waits for its standby, and how often it looks.
const HANDED_OVER_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a retiring server waits for the next of its jobs to be taken, and how long while it
/// sends their files.
const NEXT_JOB_WITHIN: Duration = Duration::from_secs(15);
const SENT_WITHIN: Duration = Duration::from_mins(30);

impl EventLoop {
    /// Returns false if the node can leave at once. Otherwise it is asked to leave again later.
    pub(super) fn begin_hand_over(&mut self, jobs_left: Option<oneshot::Sender<usize>>) -> bool {
        let departure = self.streams.executor.launcher.departure.as_ref();
        if let Some(departure) = departure.filter(|departure| !departure.is_over()) {
            departure.begin();
            return true;
        }
        let retires = self.node.must_retire();
        if std::mem::replace(&mut self.is_leaving, true)
            || !retires && !self.node.replicas().hands_over_at_stop()
        {
            return false;
        }

        // This is not stored, so the next daemon is drained only if its operator has said so.
        match retires {
            true => self.with_core(Node::retire),
            false => self.input(Input::Drain(Some(Drain::Stopping.text()))),
        }
        let inbox = self.inbox.clone();
        spawn::task(async move {
            let left = if retires { inbox.until_retired().await } else { 0 };
            if let Some(reply) = jobs_left {
                let _ = reply.send(left);
            }
            if !inbox.until_handed_over().await || left > 0 {
                tracing::warn!("some jobs wait for this node, or for `gpuvine lost`");
            }
            inbox.tell(Request::Leave(None)).await;
        });
        true
    }

    pub(super) fn on_servers(&mut self, request: AboutServers) {
        match request {
            AboutServers::CanHandOver(reply) => {
                let replicas = self.node.replicas();
                _ = reply.send(
                    replicas.can_hand_over() || self.is_leaving && replicas.hands_over_at_stop(),
                );
            }
            AboutServers::Lost { node, was_cut_off, reply } => {
                let (jobs, mut out) = (self.node.replicas().shared_with(node), Outbox::new());
                let is_lost = self.node.declare_lost(
                    node,
                    was_cut_off,
                    clock::now(),
                    clock::wall(),
                    &mut out,
                );
                out.drain().for_each(|effect| self.perform(effect));
                let _ = reply.send(is_lost.then_some(jobs));
            }
            AboutServers::JobsToGiveUp(reply) => _ = reply.send(self.node.jobs_to_give_up()),
            AboutServers::IsSending(reply) => {
                _ = reply.send(self.streams.executor.launcher.is_sending_files());
            }
            AboutServers::Members(reply) => drop(reply.send(self.members.reports())),
        }
    }
}

impl Inbox {
    /// Waits while other servers take the jobs that this one holds. Returns how many are left.
    async fn until_retired(&self) -> usize {
        let question = |reply| Request::Servers(AboutServers::JobsToGiveUp(reply));
        sleep(Node::RETIRES_FOR).await;
        let mut fewest = usize::MAX;
        let mut taken_at = clock::now();
        let mut busy_at = clock::now();
        let mut wait = Wait::new("other servers to take the jobs of this one", LOOK_EVERY);
        while let Some(left @ 1..) = self.ask(question).await {
            let is_sending = self.ask(|reply| Request::Servers(AboutServers::IsSending(reply)));
            let is_sending = is_sending.await == Some(true);
            let now = clock::now();
            if left < fewest {
                (fewest, taken_at, busy_at) = (left, now, now);
            } else if is_sending {
                busy_at = now;
            }
            if now.since(busy_at) >= NEXT_JOB_WITHIN || now.since(taken_at) >= SENT_WITHIN {
                return left;
            }
            wait.pause().await;
        }
        0
    }

    /// Waits until the standby has the jobs that it can take. Returns false if that takes too long.
    pub(crate) async fn until_handed_over(&self) -> bool {
        let question = |reply| Request::Servers(AboutServers::CanHandOver(reply));
        let handed_over = async {
            let mut wait = Wait::new("jobs to be handed over", LOOK_EVERY);
            while self.ask(question).await == Some(true) {
                wait.pause().await;
            }
            // The new home needs the answers to its writes, which follow the disk.
            self.ask(Request::Stored).await;
            sleep(LOOK_EVERY).await;
        };
        timeout(HANDED_OVER_WITHIN, handed_over).await.is_ok()
    }
}
