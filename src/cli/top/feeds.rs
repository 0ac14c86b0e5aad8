//! The requests to the daemon. Each [`Subject`] has a feed of updates, which is dropped with its
//! request when the subject is no longer shown. So no answer arrives for another page.

use std::future::poll_fn;
use std::task::Poll;

use anyhow::anyhow;
use futures::channel::mpsc;
use futures::stream::{self, LocalBoxStream};
use futures::{SinkExt as _, StreamExt as _};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::log::{TAIL, tasks};
use super::selected::Request;
use super::state::{Subject, Update};
use crate::api::attach::Frame;
use crate::api::client::{Client, ClientError, OutputReader, RESTARTS_WITHIN, Wanted};
use crate::api::mesh::MeshView;
use crate::api::{JobReason, messages};
use crate::cli::exit::Failure;
use crate::cli::{cancel, repeat, usage};
use crate::client::comparison::progress_of;
use crate::client::elements;
use crate::client::failure::Diagnosis;
use crate::client::transcript::Transcript;
use crate::clock;
use crate::model::stream::Latest;
use crate::model::time::Duration;

/// Shortest time between two views of the mesh, and the time before a request is repeated.
const PACE: Duration = Duration::from_millis(500);

/// The daemon answers after 5 s even if nothing has changed.
const ANSWERS_WITHIN: Duration = Duration::from_secs(8);

/// Time between two requests for curves or usage. Nodes take samples as often.
const SAMPLED_EVERY: Duration = Duration::from_secs(5);

/// How long the reason for a failed action may take.
const EXPLAINED_WITHIN: Duration = Duration::from_secs(1);

const END: &str = "end of the output";

/// The feeds that are running.
pub(super) struct Feeds {
    client: Client,
    /// The `jobs_version` of the mesh; `None` while the daemon does not answer.
    jobs_version: watch::Sender<Option<u64>>,
    /// The `version` of the view that the first picture shows, until the feed of the mesh starts.
    first_version: Option<u64>,
    running: Vec<(Subject, LocalBoxStream<'static, Update>)>,
}

impl Feeds {
    pub(super) fn new(client: &Client, mesh: &MeshView) -> Self {
        Self {
            // A message on standard error would damage the picture.
            client: client.clone().tell(|_| ()).retry_for(Duration::ZERO),
            jobs_version: watch::Sender::new(Some(mesh.jobs_version)),
            first_version: Some(mesh.version),
            running: Vec::new(),
        }
    }

    /// Starts and stops feeds, so that exactly these subjects have one. Earlier ones have priority.
    pub(super) fn follow(&mut self, subjects: Vec<Subject>) {
        let mut before = std::mem::take(&mut self.running);
        for subject in subjects {
            let feed = match before.iter().position(|(running, _)| *running == subject) {
                Some(at) => before.swap_remove(at).1,
                None => self.start(subject.clone()),
            };
            self.running.push((subject, feed));
        }
    }

    /// Stops the feed of the mesh while nothing is drawn: its answer would be old afterwards.
    pub(super) fn pause(&mut self) {
        self.running.retain(|(subject, _)| *subject != Subject::Mesh);
    }

    /// The next update of any feed. Cancel safe.
    pub(super) async fn next(&mut self) -> Update {
        poll_fn(|context| {
            for (_, feed) in &mut self.running {
                if let Poll::Ready(Some(update)) = feed.poll_next_unpin(context) {
                    return Poll::Ready(update);
                }
            }
            Poll::Pending
        })
        .await
    }

    fn start(&mut self, subject: Subject) -> LocalBoxStream<'static, Update> {
        let (sender, updates) = mpsc::channel(0);
        let (client, jobs_version) = (self.client.clone(), self.jobs_version.clone());
        let feed = Feed { client, jobs_version, sender };
        let after = self.first_version.take_if(|_| subject == Subject::Mesh);
        let work = stream::once(feed.run(subject, after));
        stream::select(updates, work.filter_map(|()| std::future::ready(None))).fuse().boxed_local()
    }
}

struct Feed {
    client: Client,
    jobs_version: watch::Sender<Option<u64>>,
    sender: mpsc::Sender<Update>,
}

impl Feed {
    async fn send(&mut self, update: Update) {
        // The receiver is dropped only together with this feed.
        let _ = self.sender.send(update).await;
    }

    async fn run(mut self, subject: Subject, after: Option<u64>) {
        let client = self.client.clone();
        match subject {
            Subject::Mesh => self.mesh(after).await,
            Subject::Jobs(pane, query) => {
                let request = async || client.mesh_jobs(&query).await;
                self.with_jobs(request, |list| Update::Jobs(pane, list)).await;
            }
            Subject::Job(id) => {
                self.with_jobs(async || client.mesh_job(&id).await, Update::Job).await;
            }
            Subject::History(query) => loop {
                if let Some(history) =
                    lasting(timeout(ANSWERS_WITHIN, client.history(&query)).await)
                {
                    self.send(Update::History(query.clone(), history)).await;
                }
                sleep(SAMPLED_EVERY).await;
            },
            Subject::Usage(id) => loop {
                if let Ok(Some(line)) = timeout(ANSWERS_WITHIN, usage::summary(&client, &id)).await
                {
                    self.send(Update::Usage(line)).await;
                }
                sleep(SAMPLED_EVERY).await;
            },
            Subject::Progress(id) => loop {
                if let Some(progress) = progress_of(&id, &client).await {
                    self.send(Update::Progress(id.clone(), progress)).await;
                }
                sleep(SAMPLED_EVERY).await;
            },
            Subject::Diagnosis(id, _) => {
                let found = Diagnosis::look_up(&id, &client).await;
                let diagnosis = found.map(|(_, diagnosis)| diagnosis).unwrap_or_default();
                self.send(Update::Diagnosis(id, diagnosis)).await;
            }
            Subject::Request(id, request) => {
                let result = match change(&client, &id, request).await {
                    Ok(done) => Ok(done),
                    Err(failure) => {
                        let why = explain(&client, &id, failure.error.message).await;
                        Err(anyhow!("cannot {}: {why}", request.verb()))
                    }
                };
                self.send(Update::Answered(id, request, result)).await;
            }
            Subject::Elements(id, rows) => loop {
                let listed = elements::list(&id, None, rows.clone(), &client).await;
                self.send(Update::Elements(rows.start, listed.map_err(Into::into))).await;
                sleep(SAMPLED_EVERY).await;
            },
            Subject::Log(id, task) => {
                self.send(Update::LogStart(Box::default())).await;
                while let Err(error) = self.log(&id, task).await {
                    let mut told = vec![error.to_string()];
                    if let ClientError::Api(error) = &error {
                        told.extend(error.hints.iter().cloned());
                    }
                    self.send(Update::LogEnd(told.join("; "))).await;
                    sleep(if error.is_temporary() { PACE } else { SAMPLED_EVERY }).await;
                }
            }
        }
    }

    async fn mesh(&mut self, mut after: Option<u64>) {
        loop {
            let mesh = match timeout(ANSWERS_WITHIN, self.client.mesh(after)).await {
                Ok(Ok(mesh)) => Ok(mesh),
                Ok(Err(error)) if !error.is_temporary() => Err(error.into()),
                _ => Err(anyhow!("the daemon does not answer")),
            };
            let next_at = clock::now() + PACE;
            after = mesh.as_ref().ok().map(|mesh| mesh.version);
            let jobs = mesh.as_ref().ok().map(|mesh| mesh.jobs_version);
            self.jobs_version.send_if_modified(|known| std::mem::replace(known, jobs) != jobs);
            self.send(Update::Mesh(mesh)).await;
            clock::sleep_until(Some(next_at)).await;
        }
    }

    /// Makes a request now, and again whenever a job has changed.
    async fn with_jobs<T>(
        &mut self,
        request: impl AsyncFn() -> Result<T, ClientError>,
        update: impl Fn(anyhow::Result<T>) -> Update,
    ) {
        let mut version = self.jobs_version.subscribe();
        loop {
            version.mark_unchanged();
            match lasting(timeout(ANSWERS_WITHIN, request()).await) {
                Some(answer) => {
                    self.send(update(answer)).await;
                    // This feed has a sender itself.
                    let _ = version.changed().await;
                }
                None => sleep(PACE).await,
            }
        }
    }

    /// Follows the output of a job to its end, or that of its task at this position.
    async fn log(&mut self, id: &str, task: u32) -> Result<(), ClientError> {
        let found = self.client.mesh_job(id).await?;
        if !found.may_access {
            let told = format!("only {} can read the output of this job", found.job.owner);
            self.send(Update::LogEnd(told)).await;
            return Ok(());
        }
        let client = self.client.skipping_redraws(true).retry_for(RESTARTS_WITHIN);
        let latest = Latest::new(Some(TAIL), None);
        let wanted = Wanted { follow: true, latest, ..Wanted::default() };
        let index = tasks(&found.job).and_then(|tasks| tasks.get(task));
        let id = index.map_or_else(|| id.to_owned(), |index| format!("{id}.{index}"));
        let mut reader = OutputReader::open(&client, &id, wanted).await?;
        self.send(Update::LogStart(Box::new(Transcript::of(reader.job())))).await;
        loop {
            match reader.next().await? {
                Frame::Ended(_) => break,
                frame => self.send(Update::Log(frame)).await,
            }
        }
        self.send(Update::LogEnd(END.into())).await;
        Ok(())
    }
}

/// Makes a request about a job, and says what has happened.
async fn change(client: &Client, id: &str, request: Request) -> Result<String, Failure> {
    Ok(match request {
        Request::Cancel => match cancel::cancel(client, id, false).await? {
            job if job.state.is_ended() => messages::job_state(&job),
            _ => format!("cancelling job {id}"),
        },
        Request::HoldOrRelease => {
            let (home, job) = client.find(id).await?;
            if job.details.held || job.cause == Some(JobReason::Held) {
                home.release(id).await?;
                format!("released job {id}")
            } else {
                home.hold(id).await?;
                format!("job {id} is held; H releases it")
            }
        }
        Request::Rerun => format!("repeated as job {}", repeat::rerun(id, client).await?),
    })
}

/// Why an action on a job has failed. For the job of another user, the error only says that there
/// is no such job, although it is on the screen.
pub(super) async fn explain(client: &Client, id: &str, error: String) -> String {
    match timeout(EXPLAINED_WITHIN, client.mesh_job(id)).await {
        Ok(Ok(found)) if !found.may_access => format!("job {id} belongs to {}", found.job.owner),
        _ => error,
    }
}

/// An answer, or an error that a retry would not change. After other errors, the last answer stays
/// on the screen.
fn lasting<T, E>(answer: Result<Result<T, ClientError>, E>) -> Option<anyhow::Result<T>> {
    match answer.ok()? {
        Err(error) if error.is_temporary() => None,
        answer => Some(answer.map_err(Into::into)),
    }
}
