//! The jobs of all homes in one answer, each as its difference from the job before.
//!
//! Neighbours in a long queue are nearly equal. So a difference is a fraction of a whole job, and
//! is read that much faster.

use std::collections::BTreeMap;

use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::JobView;
use super::mesh::SilentNode;

/// The parameters of `GET /v1/mesh/all-jobs`.
#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct AllJobsQuery {
    /// Adds the jobs that have ended since this time.
    pub(crate) since: Option<String>,
}

/// `GET /v1/mesh/all-jobs`: the jobs of this node as they are now, the newest last, and then those
/// of other homes.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct AllJobs {
    /// The first job has all fields of a `JobView`. Each other has those in which it differs from
    /// the job before.
    #[schema(value_type = Vec<Object>)]
    jobs: Vec<Box<RawValue>>,
    /// The homes whose jobs are old or missing.
    pub(crate) silent: Vec<SilentNode>,
}

impl AllJobs {
    /// Adds a job. `before` is the one that was added last.
    pub(crate) fn push(
        &mut self,
        before: Option<&JobView>,
        job: &JobView,
    ) -> serde_json::Result<()> {
        self.jobs.push(serde_json::value::to_raw_value(&Difference { before, job })?);
        Ok(())
    }

    /// Shows one job after another.
    pub(crate) fn visit(&self, mut visit: impl FnMut(&JobView)) -> serde_json::Result<()> {
        let mut job = JobView::default();
        for difference in &self.jobs {
            let fields: BTreeMap<&str, &RawValue> = serde_json::from_str(difference.get())?;
            fields.into_iter().for_each(|(name, value)| set(&mut job, name, value.get()));
            visit(&job);
        }
        Ok(())
    }
}

struct Difference<'a> {
    before: Option<&'a JobView>,
    job: &'a JobView,
}

/// Writes and reads each field of [`JobView`]. A missing field does not compile.
macro_rules! differences {
    ($($field:ident),*) => {
        impl Serialize for Difference<'_> {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                let JobView { $($field),* } = self.job;
                let mut fields = to.serialize_map(None)?;
                $(if self.before.is_none_or(|before| before.$field != *$field) {
                    fields.serialize_entry(stringify!($field), $field)?;
                })*
                fields.end()
            }
        }

        /// A value that only a newer version knows is read as its default.
        fn set(job: &mut JobView, name: &str, json: &str) {
            match name {
                $(stringify!($field) => {
                    job.$field = serde_json::from_slice(json.as_bytes()).unwrap_or_default();
                })*
                _ => {}
            }
        }
    };
}

differences! {
    id, number, name, owner, state, reason, cause, refusals, gpus_needed, gpus_most, priority, node,
    node_name, gpus, gpu_uuids, gpu_share_bytes, attempt, earlier, command_line, command, machine,
    details, submitted, started, ends_by, ended, exit_code, home, detached, files_removed, batch,
    results, files_only_here, record_only_here, warnings, array, gang, notify
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{JobReason, JobStatus};

    fn read(json: &str) -> Vec<JobView> {
        let mut jobs = Vec::new();
        let all: AllJobs = serde_json::from_str(json).unwrap();
        all.visit(|job| jobs.push(job.clone())).unwrap();
        jobs
    }

    #[test]
    fn jobs_arrive_whole_although_only_their_differences_are_sent() {
        let mut held = JobView { name: "a \"b\"".into(), priority: -3, ..JobView::default() };
        held.cause = Some(JobReason::Held);
        held.details.comment = "secret".into();
        let alike = JobView { number: 7, ..held.clone() };
        let failed = JobView { state: JobStatus::Failed, exit_code: Some(2), ..JobView::default() };
        let jobs = [held, alike, failed, JobView::default()];
        let (mut all, mut before) = (AllJobs::default(), None);
        for job in &jobs {
            all.push(before.replace(job), job).unwrap();
        }
        assert_eq!(all.jobs[1].get(), r#"{"number":7}"#);
        assert_eq!(read(&serde_json::to_string(&all).unwrap()), jobs);
    }

    #[test]
    fn a_reason_of_a_newer_version_does_not_leave_that_of_the_job_before() {
        let jobs = r#"[{"cause":{"kind":"held"}},{"cause":{"kind":"new"},"colour":1,"number":2}]"#;
        let jobs = read(&format!(r#"{{"jobs":{jobs},"silent":[]}}"#));
        assert_eq!(jobs[0].cause, Some(JobReason::Held));
        assert_eq!(jobs[1], JobView { number: 2, ..JobView::default() });
    }
}
