//! Selects the jobs that `gpuvine jobs` lists.

use serde::Deserialize as _;
use serde::de::IntoDeserializer as _;
use serde::de::value::Error;

use crate::api::{JobReason, JobStatus, JobView};
use crate::client::when;
use crate::model::time::WallTime;

/// Names of states in Slurm.
const SLURM: [(&str, &str); 16] = [
    ("ca", "cancelled"),
    ("cd", "succeeded"),
    ("cf", "starting"),
    ("cg", "running"),
    ("completing", "running"),
    ("configuring", "starting"),
    ("oom", "failed"),
    ("timeout", "failed"),
    ("to", "failed"),
    ("completed", "succeeded"),
    ("f", "failed"),
    ("node_fail", "lost"),
    ("nf", "lost"),
    ("pd", "waiting"),
    ("pending", "waiting"),
    ("r", "running"),
];

/// A state as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Is(JobStatus),
    /// It was cancelled, and its task has not ended yet.
    Cancelling,
    /// Its node does not answer.
    Unreachable,
}

impl State {
    fn is_of(self, job: &JobView) -> bool {
        match self {
            Self::Is(state) => job.state == state,
            Self::Cancelling => matches!(job.cause, Some(JobReason::Cancelling)),
            Self::Unreachable => matches!(job.cause, Some(JobReason::Unreachable { .. })),
        }
    }
}

/// What `--failed` means.
const FAILED: [JobStatus; 3] = [JobStatus::Failed, JobStatus::Lost, JobStatus::Rejected];

// Which jobs to list. A job has to fulfil all conditions. No documentation: clap would show it as
// that of the command.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub(super) struct Filter {
    /// Only jobs that did not succeed: failed, lost or rejected
    #[arg(long)]
    failed: bool,
    /// Only jobs in this state, e.g. running; can be repeated, or a list: running,waiting
    #[arg(long, short = 't', value_parser = state, value_delimiter = ',', value_name = "STATE")]
    state: Vec<State>,
    /// Only jobs of this user; implies --all
    #[arg(short, long, value_name = "USER")]
    pub(super) user: Option<String>,
    /// Only jobs whose name contains this text
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Only jobs that have not ended, or have ended after this time: 2h (ago), 18:00, yesterday,
    /// 2026-12-01
    #[arg(long, value_parser = when::past, value_name = "WHEN")]
    since: Option<WallTime>,
}

impl Filter {
    pub(super) fn includes(&self, job: &JobView) -> bool {
        let has_state = self.failed && FAILED.contains(&job.state)
            || self.state.iter().any(|state| state.is_of(job))
            || !self.failed && self.state.is_empty();
        let is_named = |text: &String| job.name.to_lowercase().contains(&text.to_lowercase());
        let ended = job.ended.as_ref().and_then(|at| at.parse::<WallTime>().ok());
        has_state
            && self.user.as_ref().is_none_or(|user| *user == job.owner)
            && self.name.as_ref().is_none_or(is_named)
            && self.since.is_none_or(|since| ended.is_none_or(|ended| ended >= since))
    }
}

/// Parses a state, also by its name in Slurm.
fn state(text: &str) -> Result<State, String> {
    let text = text.trim().to_lowercase();
    let slurm = SLURM.iter().find(|(name, _)| *name == text);
    let name = slurm.map_or(text.as_str(), |(_, name)| name);
    let found: Result<JobStatus, Error> = JobStatus::deserialize(name.into_deserializer());
    match (name, found) {
        ("cancelling", _) => Ok(State::Cancelling),
        ("unreachable", _) => Ok(State::Unreachable),
        (_, Ok(state)) if state != JobStatus::Unknown => Ok(State::Is(state)),
        _ => Err(format!(
            "`{text}` is not one of waiting, starting, running, unreachable, cancelling, \
             succeeded, failed, cancelled, rejected, lost"
        )),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::core::node::snapshot::NodeRef;
    use crate::model::report::testing::node;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        filter: Filter,
    }

    /// The names of the jobs that a filter includes.
    fn listed(options: &str) -> String {
        let jobs: Vec<JobView> = serde_json::from_str(include_str!("../golden/jobs.json")).unwrap();
        let ended = |name: &str, state, at: &str| JobView {
            name: name.into(),
            state,
            ended: Some(at.into()),
            ..jobs[0].clone()
        };
        let old = ended("Train-old", JobStatus::Failed, "2025-12-30T10:00:00Z");
        let lost = ended("eval", JobStatus::Lost, "2026-01-01T10:00:00.500Z");
        let is = |name: &str, cause| JobView {
            name: name.into(),
            state: JobStatus::Running,
            cause: Some(cause),
            ..jobs[0].clone()
        };
        let node = NodeRef { id: node(1), name: "beta".into() };
        let away = JobReason::Unreachable {
            node,
            has_left: false,
            restarts_in_secs: None,
            cancelled: false,
        };
        let more = [is("away", away), is("ending", JobReason::Cancelling)];
        let jobs = [old, lost].into_iter().chain(jobs.iter().cloned()).chain(more);
        let options = options.split_terminator(' ');
        let Cli { filter } = Cli::parse_from(std::iter::once("jobs").chain(options));
        let names = jobs.filter(|job| filter.includes(job)).map(|job| job.name);
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn filters_combine() {
        for (options, names) in [
            ("", "Train-old eval train sweep tune away ending"),
            ("--failed", "Train-old eval"),
            ("--state running,PD", "train sweep tune away ending"),
            ("--state unreachable", "away"),
            ("--state cancelling,waiting", "sweep ending"),
            ("--state running --state lost", "eval train tune away ending"),
            ("--state running --failed", "Train-old eval train tune away ending"),
            ("--name train", "Train-old train"),
            ("--since 2026-01-01T10:00:00Z", "eval train sweep tune away ending"),
            ("--since 2026-01-01T10:00:00Z --failed --name va", "eval"),
        ] {
            assert_eq!(listed(options), names, "{options}");
        }
    }

    #[test]
    fn states_have_their_names_in_slurm_too() {
        assert_eq!(state("waiting"), Ok(State::Is(JobStatus::Waiting)));
        assert_eq!(state("PD"), Ok(State::Is(JobStatus::Waiting)));
        assert_eq!(state("Completed"), Ok(State::Is(JobStatus::Succeeded)));
        assert!(state("unknown").is_err() && state("").is_err());
    }
}
