//! What can keep a job from starting, with the sentence that all views print for it.

use std::fmt;

use humantime::format_duration;

use crate::model::report::Report;
use crate::model::time::Duration;
use crate::model::user_rule::Booking;

/// A decision of an admin or an owner, or the state of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Obstacle<'a> {
    /// The node's `allow_users` does not name the user.
    NotAllowed(&'a Report),
    /// The node is lent, and the job is not preemptible.
    Workstation(&'a Report),
    TakenBack(&'a Report),
    /// With the operator's reason, which may be empty.
    Drained(&'a Report, &'a str),
    DiskFull(&'a Report, &'a str),
    Reserved {
        report: &'a Report,
        holder: &'a str,
        booking: &'a Booking,
    },
    /// The longest time limit that the user may have, in seconds.
    TimeCap(u64),
    /// The job alone needs more GPUs than its user may have.
    GpuLimit(u32),
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::NotAllowed(Report { name, .. }) => {
                write!(f, "{name} runs only jobs of the users in its allow_users: ask its owner")
            }
            Self::Workstation(report @ Report { name, .. }) => {
                let is_open = report.loan().is_none_or(|loan| loan.is_open);
                let when = if is_open { "" } else { ", once its owner lends it again" };
                write!(f, "{name} is a workstation, and takes only --preemptible jobs{when}")
            }
            Self::TakenBack(Report { name, .. }) => write!(f, "{name} is taken back by its owner"),
            Self::Drained(Report { name, .. }, "") => {
                write!(f, "{name} accepts no new jobs (drained)")
            }
            Self::Drained(Report { name, .. }, why) => {
                write!(f, "{name} accepts no new jobs (drained: {why})")
            }
            Self::DiskFull(Report { name, .. }, why) => {
                write!(f, "{name} accepts no new jobs: {why}")
            }
            Self::Reserved { report, holder, booking } => write!(
                f,
                "GPUs of {} are reserved for {holder} from {} until {}, except for jobs that end \
                 before or are --preemptible",
                report.name, booking.from, booking.until
            ),
            Self::TimeCap(secs) => write!(
                f,
                "an admin has capped --time at {}: shorten it with `gpuvine update --time`",
                format_duration(Duration::from_secs(secs))
            ),
            Self::GpuLimit(limit) => write!(
                f,
                "the job needs more GPUs than its user's limit of {limit}, which only \
                 --preemptible jobs may exceed"
            ),
        }
    }
}
