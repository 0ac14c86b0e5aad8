//! The keys with which tasks prove to their node who they are. They follow from the node's secret,
//! so they stay valid when the daemon is restarted.

use std::fmt;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::{Launcher, bytes};
use crate::core::executor::ledger::LeaseRecord;
use crate::core::policy::{Realm, TaskOfPerson};
use crate::daemon::executor::local_tasks::LocalTask;
use crate::model::compat::task::Steps;
use crate::model::task::{TaskId, TaskSpec};
use crate::runtime::environment::{PROGRAM, TASK_KEY, Variable};

/// The secret from which the keys are made.
pub(crate) struct TaskKeys {
    secret: [u8; 32],
    /// The user that this node's membership names.
    node_user: Option<String>,
}

impl fmt::Debug for TaskKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TaskKeys")
    }
}

impl TaskKeys {
    pub(crate) fn new(seed: &[u8; 32], node_user: Option<String>) -> Self {
        Self { secret: blake3::derive_key("gpuvine keys of tasks", seed), node_user }
    }

    /// `is_person` says whether the task may use the API as its account.
    fn key(&self, task: TaskId, is_person: bool) -> blake3::Hash {
        blake3::keyed_hash(&self.secret, format!("{task} {is_person}").as_bytes())
    }
}

impl Launcher {
    /// The variables with which a task reaches this daemon, if it has asked for them.
    pub(super) async fn key_variables(
        &self,
        lease: &LeaseRecord,
        task: &TaskSpec,
    ) -> Vec<Variable> {
        let Some(steps) = task.options().steps else { return Vec::new() };
        let is_person = steps == Steps::InPlace && self.runs_as_owner(lease).await;
        let key = self.keys.key(lease.task, is_person).to_string();
        let program = bytes(self.files.program_folder().join("gpuvine"));
        vec![(ByteBuf::from(PROGRAM), program), (ByteBuf::from(TASK_KEY), ByteBuf::from(key))]
    }

    /// Whether a task has the account of a person, who is its owner.
    async fn runs_as_owner(&self, lease: &LeaseRecord) -> bool {
        let person = self.accounts.person_of(&lease.owner).await;
        let (Some(submitter), Some(person)) = (lease.submitter, person) else { return false };
        let task = TaskOfPerson {
            owner: &lease.owner,
            realm: Realm::new(submitter.in_mesh, Some(submitter.node), self.me),
            node_user: self.keys.node_user.as_deref(),
            has_owner_account: person.uid != rustix::process::geteuid().as_raw(),
        };
        task.is_allowed()
    }

    /// The running task that has this key, and whether it may use the API as its account.
    pub(crate) fn task_with_key(&self, key: &[u8]) -> Option<(Arc<LocalTask>, bool)> {
        // Hashes are compared in constant time.
        let key = blake3::Hash::from_hex(key).ok()?;
        self.table.running().into_iter().find_map(|local| {
            let is_it = |is_person: &bool| self.keys.key(local.task, *is_person) == key;
            let is_person = [false, true].into_iter().find(is_it)?;
            Some((local, is_person))
        })
    }
}
