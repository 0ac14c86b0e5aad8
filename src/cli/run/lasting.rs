//! Makes `gpuvine run` a window on its job once that job lasts: hands the job over, sends its input
//! to whichever node is its home, and detaches it.

use std::future::pending;
use std::io::{self, IsTerminal as _};

use bytes::Bytes;
use futures::TryStreamExt as _;
use rustix::process::getpgrp;
use rustix::termios::{OptionalActions, SpecialCodeIndex, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::input::{Input, send, stdin};
use crate::api::attach::{self, Frame};
use crate::api::client::{Client, ClientError, HandOver};
use crate::api::{Code, JobView, Submit};
use crate::cli::detach::detach;
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::clock::{TRY_AGAIN, Wait};
use crate::model::time::Duration;
use crate::results::download::Download;
use crate::spawn;

/// A job that ends sooner is not worth the copies of its record and its files.
const LASTS_AFTER: Duration = Duration::from_secs(10);

/// When a user in a terminal hears that the job can be detached.
const SUGGESTED_AFTER: Duration = Duration::from_mins(3);

/// A pager in the same pipeline has set up the terminal by then.
const KEY_WORKS_AFTER: Duration = Duration::from_secs(1);

/// A pipe that stays empty for so long is probably only inherited.
const INPUT_COMES_WITHIN: Duration = Duration::from_millis(500);

/// Ctrl-], as in telnet.
const DETACH_KEY: u8 = 0x1d;

/// The latest state of a job, as its session has heard it.
pub(super) type Seen = watch::Receiver<Option<JobView>>;

/// What `gpuvine run` does beside following its job.
pub(super) struct Lasting<'a> {
    pub(super) client: &'a Client,
    pub(super) printer: &'a Printer,
    pub(super) quiet: bool,
    pub(super) order: HandOver,
    pub(super) download: Option<&'a Download>,
    pub(super) job: Seen,
    /// Changes whenever the user presses the key.
    pub(super) key: watch::Receiver<()>,
}

impl Lasting<'_> {
    pub(super) async fn run(&self, submit: &Submit) -> ! {
        let Some(job) = until(self.job.clone(), |_| true).await else { pending().await };
        let after = if submit.may_restart() { Duration::ZERO } else { LASTS_AFTER };
        let hand_over = async {
            let wanted = until(self.job.clone(), |job| job.details.is_to_detach);
            let _ = timeout(after, wanted).await;
            self.hand_over(&job).await;
        };
        let offer_key = async {
            if !submit.terminal {
                self.offer_key(&job.id).await;
            }
        };
        tokio::join!(hand_over, offer_key);
        pending().await
    }

    /// Tells the daemon that this process will download no more results, and the job's node whether
    /// its user has seen all output.
    pub(super) async fn finish(&self, has_printed_all: bool) {
        let job = self.job.borrow().clone().filter(|job| job.details.lasts);
        if let Some(job) = job.filter(|job| job.state.is_ended()) {
            let _ = timeout(TRY_AGAIN, self.client.hand_over(&job.id, &self.order)).await;
            if has_printed_all {
                let _ = timeout(TRY_AGAIN, self.client.confirm_job(&job, true)).await;
            }
        }
    }

    async fn hand_over(&self, job: &JobView) {
        // The daemon finds in the index whether this process is still there.
        self.download.inspect(|download| download.postpone(job));
        let mut wait = Wait::short("the daemon to hand a job over");
        loop {
            // A daemon that has just started again would not know the servers.
            while self.client.waits_for_nodes().await.unwrap_or(false) {}
            match self.client.hand_over(&job.id, &self.order).await {
                Ok(job) => {
                    let warnings = job.warnings.iter().flatten().filter(|_| !job.state.is_ended());
                    return warnings.for_each(|warning| self.printer.message(warning));
                }
                Err(ClientError::Api(error)) if error.is(Code::NotReady) => {}
                Err(error) if error.is_temporary() => {}
                // With an earlier version of the daemon, the job stays as it is.
                Err(error) => return tracing::debug!(%error, "cannot hand the job over"),
            }
            wait.pause().await;
        }
    }

    async fn offer_key(&self, job: &str) {
        let suggest = async {
            sleep(KEY_WORKS_AFTER).await;
            let key = LineEnd::set(DETACH_KEY);
            sleep(SUGGESTED_AFTER).await;
            if key.is_some() && !self.quiet {
                let how = format!("press Ctrl-], or run `gpuvine detach {job}`");
                self.printer.message(&format!("to let the job continue without you, {how}"));
            }
            pending::<()>().await;
        };
        let obey = async {
            let mut key = self.key.clone();
            while key.changed().await.is_ok() {
                // The session ends when it sees the change.
                if let Err(failure) = detach(self.client, job, self.printer).await {
                    self.printer.error(&failure);
                }
            }
        };
        tokio::join!(suggest, obey);
    }
}

/// Takes the key for detaching out of what a user types, and reports it.
pub(super) fn without_key(
    mut typed: mpsc::Receiver<Bytes>,
    key: watch::Sender<()>,
) -> mpsc::Receiver<Bytes> {
    let (send, receive) = mpsc::channel(1);
    spawn::task(async move {
        loop {
            let bytes = tokio::select! {
                bytes = typed.recv() => bytes,
                () = send.closed() => None,
            };
            match bytes {
                Some(bytes) if bytes.contains(&DETACH_KEY) => key.send_replace(()),
                Some(bytes) => drop(send.send(bytes).await),
                None => return,
            }
        }
    });
    receive
}

/// Sends the input of a lasting job to its home, and starts again when the job gets another one.
/// Each home is told of the end of the input, because the last one may not have passed it on.
pub(super) async fn feed(
    input: &mut Input,
    taken: &watch::Sender<u64>,
    client: &Client,
    seen: Seen,
) -> ! {
    let mut wait = Wait::new("a stream for the input of a job", TRY_AGAIN / 4);
    while let Some(JobView { id, home, .. }) = until(seen.clone(), |_| true).await {
        let connect_and_send = async {
            input.window.take(*taken.borrow());
            let stream = client.input(&id, input.window.taken()).await.ok()?;
            let (reader, mut writer) = tokio::io::split(stream);
            let mut frames = attach::frames(reader);
            let confirmations = async {
                while let Ok(Some(Frame::StdinTaken(Some(upto)))) = frames.try_next().await {
                    taken.send_modify(|taken| *taken = upto.max(*taken));
                }
            };
            tokio::select! {
                sent = send(input, taken.subscribe(), &mut writer) => sent.ok(),
                () = confirmations => None,
            }
        };
        tokio::select! {
            _ = connect_and_send => wait.pause().await,
            _ = until(seen.clone(), |job| job.home != home) => {}
        }
    }
    pending().await
}

/// The job, as soon as this is true of it. `None` if its session has ended.
pub(super) async fn until(mut job: Seen, is_so: impl Fn(&JobView) -> bool) -> Option<JobView> {
    job.wait_for(|job| job.as_ref().is_some_and(&is_so)).await.ok()?.clone()
}

/// While this exists, a key ends a line in the terminal as Enter does, and so is read at once.
struct LineEnd {
    before: u8,
}

impl LineEnd {
    /// `None` unless this process is in the foreground of a terminal.
    fn set(key: u8) -> Option<Self> {
        Self::replace(key).map(|before| Self { before })
    }

    fn replace(key: u8) -> Option<u8> {
        let terminal = io::stdin();
        tcgetpgrp(&terminal).ok().filter(|foreground| *foreground == getpgrp())?;
        let mut modes = tcgetattr(&terminal).ok()?;
        let before = std::mem::replace(&mut modes.special_codes[SpecialCodeIndex::VEOL], key);
        tcsetattr(&terminal, OptionalActions::Now, &modes).ok().map(|()| before)
    }
}

impl Drop for LineEnd {
    fn drop(&mut self) {
        Self::replace(self.before);
    }
}

/// Watches the input of a job that may start again, because that job would silently get none.
pub(super) struct UnwantedInput(Option<mpsc::Receiver<Bytes>>);

impl UnwantedInput {
    /// Fails if input comes at once.
    pub(super) async fn watch(submit: &Submit) -> Result<Self, Failure> {
        if !submit.may_restart() || io::stdin().is_terminal() {
            return Ok(Self(None));
        }
        let mut input = stdin();
        match timeout(INPUT_COMES_WITHIN, input.recv()).await {
            Ok(Some(_)) => {
                Err(Self::refusal("a job that may start again cannot read its input twice"))
            }
            _ => Ok(Self(Some(input))),
        }
    }

    /// Fails if input has come since.
    pub(super) fn check(self) -> Result<(), Failure> {
        match self.0.is_some_and(|input| !input.is_empty()) {
            true => Err(Self::refusal("the job has not got its input, because it may start again")),
            false => Ok(()),
        }
    }

    fn refusal(why: &str) -> Failure {
        Failure::usage(why).hint("put the input into a file of the project, or add `</dev/null`")
    }
}
