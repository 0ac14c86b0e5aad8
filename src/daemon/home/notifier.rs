//! Sends the notifications that the core says are due, and tells it the result of each try.
//!
//! What was sent is in the job's record, not here. So a notification is sent twice if a home ends,
//! or is replaced, between the receiver's answer and the write of that record. It is also sent
//! again if the receiver's answer is lost or late.

mod message;
mod pauses;
mod post;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use self::message::Message;
use self::pauses::Pauses;
use self::post::{Failure, post};
use crate::clock;
use crate::core::jobs::{self, JobRecord};
use crate::core::node::Node;
use crate::daemon::executor::launch::Launcher;
use crate::daemon::inbox::Inbox;
use crate::daemon::mesh::admission::AdmissionPolicy;
use crate::daemon::views;
use crate::daemon::watch::node_counts::Tries;
use crate::fs::permits::Permits;
use crate::model::backoff::Backoff;
use crate::model::grant::Refusal;
use crate::model::id::JobId;
use crate::model::notify::{Notification, NotificationStatus, NotifyEvent};
use crate::model::time::Duration;
use crate::spawn;

/// The waits between two tries. The longest also limits what a server can ask for.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));

/// A notification is given up after so many tries, which take about a day.
const TRIES_MAX: u32 = 150;

/// How often the result of the last try is repeated. A home that takes its job back continues with
/// the record of the other home, which may lack that result.
const REPEAT_EVERY: Duration = Duration::from_secs(10);

/// Most requests at once, and most of one user, whose receiver may be slow.
const REQUESTS_MAX: u32 = 16;
const USER_REQUESTS_MAX: usize = 2;

/// The user whose id curl gets on a root daemon. The owner in a record is only a claim of another
/// node, so it is an id that no task has: no user's name has a space.
const SENDER: &str = "notifications of jobs";

/// The notifications that are being sent, at most one of each job.
pub(crate) struct Notifier {
    sending: HashMap<JobId, (NotifyEvent, AbortOnDropHandle<()>)>,
    launcher: Arc<Launcher>,
    members: Arc<AdmissionPolicy>,
    places: Permits,
    pauses: Pauses,
    tries: Arc<Mutex<Tries>>,
}

impl Notifier {
    pub(crate) fn new(launcher: Arc<Launcher>, members: Arc<AdmissionPolicy>) -> Self {
        let places = Permits::new(REQUESTS_MAX);
        Self {
            sending: HashMap::new(),
            launcher,
            members,
            places,
            pauses: Pauses::default(),
            tries: Arc::default(),
        }
    }

    /// Begins to send what is due for a job that has changed.
    pub(crate) fn on_changed(&mut self, job: JobId, node: &Node) {
        let Some((record, due)) = node.due_notification(job) else {
            if !node.keeps_notifying(job) {
                self.stop(job);
            }
            return;
        };
        if self.sending.get(&job).is_some_and(|(event, _)| *event == due.event) {
            return;
        }
        let event = due.event;
        let sender = Sender {
            job,
            message: self.message(record, event, node),
            inbox: self.launcher.inbox.clone(),
            launcher: Arc::clone(&self.launcher),
            places: self.places.part(&record.spec.owner, USER_REQUESTS_MAX),
            tries: Arc::clone(&self.tries),
            pauses: self.pauses.clone(),
        };
        self.sending.insert(job, (event, AbortOnDropHandle::new(spawn::task(sender.run(due)))));
    }

    /// Stops sending for a job whose record was removed.
    pub(crate) fn stop(&mut self, job: JobId) {
        self.sending.remove(&job);
    }

    pub(crate) fn tries(&self) -> Tries {
        *self.tries.lock()
    }

    /// The request for an event, or why this node does not send it.
    fn message(
        &self,
        record: &JobRecord,
        event: NotifyEvent,
        node: &Node,
    ) -> Result<Message, Failure> {
        let recognize = |submitter, proof: &[u8]| match self.members.recognize(submitter, proof) {
            Ok((_, user)) => Ok(user),
            Err(why) => Err(why.to_string()),
        };
        node.check_url(record, recognize).map_err(|why| Failure::permanent(&why))?;
        let url = record.spec.notify.as_ref().and_then(|notify| notify.url.as_ref());
        let url = url.ok_or_else(|| Failure::permanent("the job has no URL"))?;
        let receiver = url.receiver().map_err(|why| Failure::permanent(&why.to_string()))?;
        let job = views::job(&node.job_snapshot(record, clock::now()));
        Ok(Message::new(&receiver, event, &job))
    }
}

/// Sends one notification until it has arrived or is given up.
struct Sender {
    job: JobId,
    message: Result<Message, Failure>,
    inbox: Inbox,
    launcher: Arc<Launcher>,
    places: Permits,
    pauses: Pauses,
    tries: Arc<Mutex<Tries>>,
}

impl Sender {
    async fn run(self, Notification { event, mut tries, .. }: Notification) {
        let last = loop {
            let failure = self.try_once().await.err();
            let backoff = RETRY.wait(tries);
            tries = tries.saturating_add(1);
            let asked = failure.as_ref().and_then(|it| it.retry_after);
            let wait = asked.filter(|_| tries < TRIES_MAX).map(|asked| asked.max(backoff));
            let state = match (&failure, wait) {
                (None, _) => NotificationStatus::Sent,
                (Some(_), Some(_)) => NotificationStatus::Pending,
                (Some(_), None) => NotificationStatus::Failed,
            };
            self.count(event, state);
            let tried = Notification { event, state, tries, error: failure.map(|it| it.why) };
            let Some(wait) = wait else { break tried };
            self.inbox.job(jobs::Input::Notified(self.job, tried)).await;
            clock::sleep_until(Some(clock::now() + wait.min(RETRY.longest()))).await;
        };
        // `Notifier::on_changed` ends this when the record has the result.
        loop {
            self.inbox.job(jobs::Input::Notified(self.job, last.clone())).await;
            clock::sleep_until(Some(clock::now() + REPEAT_EVERY)).await;
        }
    }

    async fn try_once(&self) -> Result<(), Failure> {
        let message = self.message.as_ref().map_err(Failure::clone)?;
        let _place = loop {
            let place = self.places.take().await;
            let Some(until) = self.pauses.wait(&message.host, clock::now()) else { break place };
            drop(place);
            clock::sleep_until(Some(until)).await;
        };
        let Launcher { accounts, files, name, .. } = &*self.launcher;
        let user = accounts.of(SENDER, SENDER, files).await.map_err(|refusal| match refusal {
            Refusal::CannotStart { why, .. } => Failure::temporary(&why),
            _ => Failure::temporary(&format!("{name} has no user id to send it")),
        })?;
        let posted = post(message, user.account.as_ref(), name).await;
        let asked = posted.as_ref().err().filter(|it| it.is_limited).and_then(|it| it.retry_after);
        self.pauses.note(&message.host, asked, clock::now());
        posted
    }

    /// The log does not say why a try has failed: that may name the host.
    fn count(&self, event: NotifyEvent, state: NotificationStatus) {
        let mut tries = self.tries.lock();
        match state {
            NotificationStatus::Failed => {
                tracing::warn!(job = %self.job, %event, "gave up a notification");
                tries.failed += 1;
            }
            NotificationStatus::Pending => tries.retried += 1,
            NotificationStatus::Sent => tries.sent += 1,
        }
    }
}
