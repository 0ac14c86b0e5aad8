//! What can keep a job from starting, with the sentence that all views print for it.

use std::fmt;

use humantime::format_duration;

use crate::model::platform::Architecture;
use crate::model::report::{Gpu, Report};
use crate::model::time::{Duration, WallTime};
use crate::model::torch::{Target, TorchBuild};
use crate::model::user_rule::Booking;

const WITHOUT_TORCH: &str = "if the job uses its GPU without torch, add `-e UV_TORCH_BACKEND=cpu`";

/// A decision of an admin or an owner, the state of a node, or something that a node lacks.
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
        /// Set if the job would end before the reservation with a shorter time limit.
        shorter: Option<ShorterTime>,
    },
    /// With the name of a feature that the node's version lacks.
    OldVersion(&'a Report, &'static str),
    ForeignImage {
        report: &'a Report,
        architecture: Architecture,
        image: Architecture,
    },
    NoBuild(&'a Report, Architecture),
    Torch {
        report: &'a Report,
        gpu: &'a Gpu,
        target: Target,
        build: TorchBuild,
    },
    /// The node is temporary, and the job must not run on such a node.
    Temporary(&'a Report),
    /// The node is temporary, and other nodes have room for the job.
    OthersFirst(&'a Report),
    /// The node is temporary, and ends at this time, before the job's time limit would.
    EndsSooner(&'a Report, WallTime),
    /// Earlier attempts have failed there, and another node could run the job.
    FailedThere(&'a Report),
    /// The longest time limit that the user may have, in seconds.
    TimeCap(u64),
    /// The job alone needs more GPUs than its user may have.
    GpuLimit(u32),
}

/// The time limit with which a job would end before a reservation begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShorterTime {
    secs: u64,
    /// Set if the job's present limit is the cap of an admin, which jobs without `--time` get.
    cap_secs: Option<u64>,
}

impl ShorterTime {
    /// `None` if the reservation begins too soon. The time is round, so that it stays true for a
    /// while.
    pub(super) fn before(begins_in_secs: u64, cap_secs: Option<u64>) -> Option<Self> {
        let step = if begins_in_secs > 3 * 3_600 { 3_600 } else { 600 };
        let secs = begins_in_secs.saturating_sub(300) / step * step;
        (secs > 0).then_some(Self { secs, cap_secs })
    }
}

impl fmt::Display for ShorterTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(secs) = self.cap_secs {
            let cap = format_duration(Duration::from_secs(secs));
            write!(f, "the job's time limit is an admin's cap of {cap}, but ")?;
        }
        match self.secs % 3_600 {
            0 => write!(f, "--time {}h would fit", self.secs / 3_600),
            _ => write!(f, "--time {}m would fit", self.secs / 60),
        }
    }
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
            Self::Reserved { report, holder, booking, shorter } => {
                write!(
                    f,
                    "GPUs of {} are reserved for {holder} from {} until {}, except for jobs that \
                     end before or are --preemptible",
                    report.name, booking.from, booking.until
                )?;
                shorter.iter().try_for_each(|shorter| write!(f, ": {shorter}"))
            }
            Self::OldVersion(Report { name, .. }, feature) => {
                write!(f, "{name} runs an earlier version of gpuvine, without {feature}: update it")
            }
            Self::ForeignImage { report, architecture, image } => write!(
                f,
                "{} is {architecture}, and the image is for {image}: build it with `--platform {}`",
                report.name,
                architecture.for_docker()
            ),
            Self::NoBuild(Report { name, .. }, architecture) => write!(
                f,
                "{name} is {architecture}, and the job's image or one of its packages does not \
                 exist for that architecture"
            ),
            Self::Torch { report: Report { name, .. }, gpu, target, build } => {
                if let Some(cuda) = build.missing_cuda(target) {
                    write!(f, "{name} has no driver for CUDA {cuda}, which {build} needs")?;
                } else {
                    write!(f, "{name} has the GPU {}, which {build} cannot use", gpu.model)?;
                    if target.architecture != Architecture::X86_64 {
                        write!(f, " on {}", target.architecture)?;
                    }
                }
                write!(f, ": {}; {WITHOUT_TORCH}", build.fix(target))
            }
            Self::Temporary(Report { name, .. }) => write!(
                f,
                "{name} is temporary, so it gets no job with --no-temporary, --out-shared or \
                 --service, no service, and no job that runs in place"
            ),
            Self::OthersFirst(Report { name, .. }) => {
                write!(
                    f,
                    "{name} is temporary, so it gets jobs only while the other nodes are busy"
                )
            }
            Self::EndsSooner(Report { name, .. }, at) => write!(
                f,
                "{name} leaves at {at}, before the job's --time would be over: shorten that with \
                 `gpuvine update --time`, or submit the job with --preemptible"
            ),
            Self::FailedThere(Report { name, .. }) => {
                write!(f, "the job has failed on {name}, so it waits for another node")
            }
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
