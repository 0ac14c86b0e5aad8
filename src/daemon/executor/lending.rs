//! Follows the clock and the programs on the GPUs, and tells the core whether this workstation is
//! lent at present.

use std::io;
use std::path::PathBuf;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::api::lending::{Hours, Schedule};
use crate::clock;
use crate::daemon::host::gpus::Gpus;
use crate::daemon::inbox::{Inbox, Request};
use crate::model::cbor;
use crate::model::report::Loan;
use crate::model::terms::GRACE_SECS_MAX;
use crate::model::time::{Duration, Instant, WallTime};
use crate::spawn;
use crate::store::atomic_file;

/// How soon a program of the owner is noticed.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// For so long after `reclaim --now`, tasks that give way are killed. The core tells each of them
/// again within this time.
const URGENT_FOR: Duration = Duration::from_secs(7);

/// What an owner has set. It is stored in the state folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lending {
    pub(crate) owner: String,
    pub(crate) account: String,
    pub(crate) schedule: Schedule,
    pub(crate) taken_back_until: WallTime,
    pub(crate) max_grace_secs: Option<u32>,
}

impl Lending {
    /// The longest time that jobs of others get to save their work, while the owner waits.
    pub(crate) fn max_grace_secs(&self) -> u32 {
        self.max_grace_secs.unwrap_or(GRACE_SECS_MAX)
    }
}

pub(crate) const FOR_EVER: WallTime = WallTime(u64::MAX);

#[derive(Debug)]
pub(crate) struct Lender {
    path: PathBuf,
    lending: watch::Sender<Option<Lending>>,
    /// When a program that belongs to no task last used a GPU.
    used_at: Mutex<Option<Instant>>,
    urgent_until: Mutex<Instant>,
}

impl Lender {
    pub(crate) fn open(path: PathBuf) -> Self {
        let read = std::fs::read(&path).and_then(|it| cbor::decode(&it).map_err(io::Error::other));
        let lending = read.unwrap_or_else(|error| {
            (error.kind() != io::ErrorKind::NotFound).then(|| {
                tracing::warn!(%error, "cannot read when this node is lent: run `gpuvine lend`");
                Lending { taken_back_until: FOR_EVER, ..Lending::default() }
            })
        });
        Self {
            path,
            lending: watch::Sender::new(lending),
            used_at: Mutex::default(),
            urgent_until: Mutex::default(),
        }
    }

    pub(crate) fn get(&self) -> Option<Lending> {
        self.lending.borrow().clone()
    }

    /// The change applies also if it cannot be stored: a full disk must not lock the owner out.
    pub(crate) async fn set(&self, lending: Option<Lending>, is_urgent: bool) -> io::Result<()> {
        *self.urgent_until.lock() =
            if is_urgent { clock::now() + URGENT_FOR } else { Instant::ZERO };
        let (path, bytes) = (self.path.clone(), cbor::encode(&lending));
        self.lending.send_replace(lending);
        spawn::blocking(move || atomic_file::replace(&path, &bytes)).await?
    }

    pub(super) fn is_urgent(&self) -> bool {
        clock::now() < *self.urgent_until.lock()
    }

    pub(crate) fn closed_because(&self, lending: &Lending) -> Option<String> {
        let (Schedule { hours, idle_secs }, wall) = (&lending.schedule, clock::wall());
        let local = Timestamp::from_millisecond(wall.0.cast_signed())
            .unwrap_or_default()
            .to_zoned_datetime(TimeZone::system());
        let day = local.weekday().to_monday_zero_offset() as usize;
        let minute = local.hour() as u32 * 60 + local.minute() as u32;
        let is_now = |text: &String| text.parse().is_ok_and(|it: Hours| it.includes(day, minute));
        let idle_from = self
            .used_at
            .lock()
            .zip(*idle_secs)
            .map(|(at, secs)| at + Duration::from_secs(secs.into()).max(3 * LOOK_EVERY));
        Some(match lending.taken_back_until {
            FOR_EVER => "it is taken back until `gpuvine lend`".into(),
            until if until > wall => format!("it is taken back until {until}"),
            _ if !hours.is_empty() && !hours.iter().any(is_now) => {
                "it is outside of its hours".into()
            }
            _ if idle_from > Some(clock::now()) => "another program has just used a GPU".into(),
            _ => return None,
        })
    }

    pub(crate) fn loan(&self) -> Option<Loan> {
        let lending = self.get()?;
        Some(Loan { is_open: self.closed_because(&lending).is_none(), owner: lending.owner })
    }

    /// Runs until the daemon stops.
    pub(crate) async fn follow(&self, gpus: &Gpus, inbox: &Inbox) {
        let mut changes = self.lending.subscribe();
        let (mut told, mut was_used) = (None, true);
        loop {
            if self.get().is_some_and(|it| it.schedule.idle_secs.is_some()) {
                // In a single reading, a process of a task that is just ending looks like another.
                let is_used = gpus.has_other_programs().await;
                if std::mem::replace(&mut was_used, is_used) && is_used {
                    *self.used_at.lock() = Some(clock::now());
                }
            }
            let loan = self.loan();
            let pause = if loan.is_some() { LOOK_EVERY } else { Duration::MAX };
            if told.replace(loan.clone()) != Some(loan) {
                inbox.tell(Request::Lent).await;
            }
            if timeout(pause, changes.changed()).await.is_ok() {
                (told, was_used) = (None, true);
            }
        }
    }
}
