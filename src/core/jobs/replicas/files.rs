//! The files of jobs whose records this node stores. The daemon stores them, too.

#[cfg(feature = "daemon")]
use super::HOLDERS;
use super::Replicas;
#[cfg(feature = "daemon")]
use crate::core::jobs::JobRecord;
use crate::model::files::FileHash;
use crate::model::id::{JobId, NodeId};
use crate::model::replica::Replica;

/// The files of a job whose record this node stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldFiles {
    /// Their manifest.
    pub manifest: FileHash,
    /// The manifest of the results that the next attempt gets.
    pub carried: Option<FileHash>,
    /// The manifests of its data, and of the results of elements that have given way. Only a node
    /// that becomes its home gets them.
    pub data: Vec<FileHash>,
    /// The nodes that have them or get them, most likely first: the home, and the node that
    /// submitted the job.
    pub nodes: Vec<NodeId>,
}

impl Replicas {
    /// The files of a job that has not ended.
    pub fn files(&self, job: JobId) -> Option<HeldFiles> {
        files(self.held.latest(job).filter(|replica| self.holds(replica))?)
    }

    /// The files of a job and the nodes that may get them from here, also if this node is no
    /// holder. `own` is the record that the jobs of this node have.
    #[cfg(feature = "daemon")]
    pub(crate) fn files_to_give(&self, job: JobId, own: Option<&JobRecord>) -> Option<HeldFiles> {
        let written = self.written(job);
        let Some(record) = own.filter(|record| record.copy_of.is_some()).or(written) else {
            return files(self.held.latest(job)?);
        };
        let task = record.spec.task.as_ref()?;
        Some(HeldFiles {
            manifest: task.files.as_ref()?.manifest,
            carried: record.carried(),
            data: task
                .shared_manifests()
                .chain(record.results_of_elements())
                .chain(record.copied_inputs())
                .collect(),
            nodes: record.holders.all().chain(record.spec.origin).collect(),
        })
    }

    /// Whether this node is the home of a job or its standby, and so has to have its data.
    #[cfg(feature = "daemon")]
    pub(crate) fn needs_data(&self, job: JobId) -> bool {
        let has_few = |it: &Replica| it.holders.nodes.len() < HOLDERS && self.holds(it);
        let continues_here = |it: &Replica| it.carried.is_some() && it.home == self.first.node;
        self.held.latest(job).is_some_and(|it| has_few(it) || continues_here(it))
    }

    fn holds(&self, replica: &Replica) -> bool {
        replica.holders.has(self.first.node)
    }

    /// The files of all jobs that have not ended.
    pub fn all_files(&self) -> impl Iterator<Item = (JobId, HeldFiles)> {
        self.held
            .unended()
            .filter(|(_, replica)| self.holds(replica))
            .filter_map(|(job, replica)| Some((job, files(replica)?)))
    }
}

fn files(replica: &Replica) -> Option<HeldFiles> {
    let manifest = replica.files.filter(|_| !replica.ended)?;
    let mut nodes = vec![replica.home];
    for node in [replica.origin].into_iter().chain(replica.holders.all()) {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }
    let mut data = replica.data.clone();
    if let Some(record) = replica.carried.and_then(|_| super::record::record(replica)) {
        data.extend(record.results_of_elements());
    }
    Some(HeldFiles { manifest, carried: replica.carried, data, nodes })
}
