//! Says why a job needs a machine that is not always on.

use super::EventLoop;
use crate::api::messages;
use crate::clock;
use crate::core::jobs::{JobRecord, JobSpec, replicas};
use crate::model::id::NodeId;
use crate::model::shell_command::ShellCommand;

impl EventLoop {
    /// What the user of a new job with these holders has to know before closing a laptop.
    pub(super) fn warnings(&self, spec: &JobSpec, holders: &[NodeId]) -> Vec<String> {
        let mut warnings = Vec::new();
        let has_others = self.node.directory().iter().nth(1).is_some()
            || self.node.expected(clock::now()).next().is_some();
        if self.node.report().sleeps() && has_others {
            warnings
                .extend(self.why_here(spec, holders).map(|why| format!("keep this machine {why}")));
        }
        if !spec.detached {
            // Its user sees where it runs.
            return warnings;
        }
        let terms = self.node.job_terms(spec);
        let known = self.node.directory().iter().map(|(_, entry)| entry.report());
        let known = known.filter(|report| self.node.may_run_tasks(report.node));
        let able: Vec<_> = known.filter(|it| terms.could_run_on(it)).collect();
        let has_servers = self.node.directory().alive().any(|report| report.stays_on());
        if has_servers && able.len() >= terms.nodes && !terms.has_servers(able.iter().copied()) {
            let names = messages::list(able.iter().filter(|it| it.sleeps()).map(|it| &it.name));
            warnings.push(format!("the job needs a machine that is not always on: {names}"));
        }
        if matches!(holders.len(), 1 | 2)
            && spec.leaves_lost_nodes()
            && able.iter().filter(|report| report.stays_on()).count() > 1
        {
            let home = self.node.node_ref(holders[0], clock::now()).name;
            let lost = ShellCommand::new("gpuvine lost").arg(&home);
            warnings.push(format!(
                "if {home} crashes, the job starts again only after `{lost}`, because \
                 fewer than three nodes are always on"
            ));
        }
        warnings
    }

    /// For how long and why a job needs this machine as its home, or for another job.
    fn why_here(&self, spec: &JobSpec, holders: &[NodeId]) -> Option<String> {
        let me = self.node.id();
        let task = spec.task.as_ref()?;
        let mut awaited = spec.start.after.iter().filter_map(|it| self.node.jobs().find(it.job));
        let is_here = |job: &JobRecord| job.copy_of.is_none() && !job.state.is_ended();
        Some(if spec.need.node == Some(me) {
            return None;
        } else if !replicas::fits(task) {
            "running until the job has ended: its command and variables are too large for other \
             nodes; put them into files"
                .into()
        } else if holders == [me] {
            "running until the job has ended: no always-on node can take it over now".into()
        } else if holders.contains(&me) && task.data.iter().any(|data| data.address.is_none()) {
            "running until the job has started: it gets its data from this machine".into()
        } else {
            let job = awaited
                .find(|job| is_here(job) && (!holders.contains(&me) || job.holders.is_empty()))?;
            format!("running until job {} has ended: this one waits for it", job.spec.id)
        })
    }
}
