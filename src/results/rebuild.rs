//! Rebuilds the account of an ended job from what its node keeps, after the index was lost.

use super::account::Account;
use super::download::LISTED_BYTES_MAX;
use super::limits;
use super::scope::{Budget, Directory, Here, Reason, Scope};
use crate::api::JobView;
use crate::api::client::Client;
use crate::api::disk::DiskKind;
use crate::client::task_files::TaskFiles;
use crate::model::files::Entry;
use crate::model::results::{NEW_BYTES_MAX, NEW_FILES_MAX, Wanted};

/// Without the index, nothing is known of the user's directory as the download has found it.
struct Unknown;

/// What the download of a job without `--out` has left on its node. `None` if the node keeps no
/// such file. If the node cannot list its files, the account has the whole project.
pub(super) async fn account_from_node(
    client: &Client,
    job: &JobView,
    scope: Scope,
) -> Option<Account> {
    let items = client.items_of(&job.id, job.node.as_deref()).await;
    let (node, item) = items.iter().find(|(_, item)| item.kind == DiskKind::Unnamed)?;
    let task = item.tasks.first()?;
    let budget =
        Budget { bytes: limits::bytes(NEW_BYTES_MAX), files: limits::files(NEW_FILES_MAX) };
    if scope == Scope::Plain && item.bytes > budget.bytes {
        return Some(Account::of_all(Reason::TooMuch));
    }

    let whole_project = || Wanted {
        folder: task.way_up.as_bytes().to_vec().into(),
        patterns: vec![String::new()],
        changed: true,
        bytes_max: LISTED_BYTES_MAX,
    };
    let wanted = task.wanted.clone().unwrap_or_else(whole_project);
    match TaskFiles::kept(client, node, &task.task, None).listing(&wanted).await {
        Ok(Ok(listing)) if job.array.is_none() => {
            Some(Account::of(&listing.manifest, &scope.sort(&listing.manifest, &Unknown, budget)))
        }
        _ => Some(Account::of_all(Reason::Code)),
    }
}

impl Directory for Unknown {
    fn here(&self, _: &Entry) -> Here {
        Here::Nothing
    }

    fn has_same(&self, _: &Entry) -> bool {
        false
    }

    fn is_cut(&self, _: &Entry) -> bool {
        false
    }

    fn is_renamed(&self, _: &Entry) -> bool {
        false
    }
}
