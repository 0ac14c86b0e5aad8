//! Finds the nodes on which a job can run in its submitter's own directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, State};
use parking_lot::Mutex;

use super::draft::draft;
use super::{Api, Peer};
use crate::api::ApiError;
use crate::api::client::in_place::{InPlace, InPlaceNodes};
use crate::clock;
use crate::core::policy::Action;
use crate::core::scheduler::placement::{could_fill, fits_always_on};
use crate::daemon::inbox::Request;
use crate::model::id::{Incarnation, NodeId};
use crate::model::stream::{ToExecutor, ToHome};
use crate::model::time::{Duration, Instant};

/// How long a node may take to look, with its file server.
const SEEN_WITHIN: Duration = Duration::from_secs(5);

/// How long a found file proves that a node sees its directory. A program that submits many jobs
/// would otherwise wait for each node of the mesh with each job.
const PROVEN_FOR: Duration = Duration::from_secs(10);

/// Most directories whose proofs are kept. For others, the nodes are asked each time.
const DIRECTORIES_MAX: usize = 64;

/// The nodes that have recently found a file in a directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Proofs(Arc<Mutex<BTreeMap<Directory, (Instant, Seeing)>>>);

/// A restarted node may have other mounts, or no consent to run jobs as their owners.
type Seeing = BTreeSet<(NodeId, Incarnation)>;

/// A directory as one user sees it. In a container, the same path can mean another one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Directory {
    owner: String,
    path: Vec<u8>,
    inode: [u64; 2],
}

impl Proofs {
    fn of(&self, directory: &Directory, now: Instant) -> Seeing {
        let mut all = self.0.lock();
        all.retain(|_, (since, _)| now.since(*since) < PROVEN_FOR);
        all.get(directory).map(|(_, seeing)| seeing.clone()).unwrap_or_default()
    }

    /// New proofs end together with the earlier ones of their directory.
    fn add(&self, directory: Directory, seeing: &Seeing, asked_at: Instant) {
        let mut all = self.0.lock();
        if all.len() < DIRECTORIES_MAX || all.contains_key(&directory) {
            let (since, known) = all.entry(directory).or_insert((asked_at, Seeing::new()));
            *since = asked_at.min(*since);
            known.extend(seeing);
        }
    }
}

pub(super) async fn nodes(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    body: Bytes,
) -> Result<Json<InPlaceNodes>, ApiError> {
    api.check(&peer.user, Action::Submit)?;
    let InPlace { job, token, inode } = serde_json::from_slice(&body)
        .map_err(|error| ApiError::new("bad_request", format!("invalid request: {error}")))?;
    let draft = draft(job, Vec::new(), String::new(), None)?;
    let folder = draft.command.chdir;
    let folder = folder.ok_or_else(|| ApiError::new("bad_request", "the job has no `chdir`"))?;
    let (need, node) = (draft.need, draft.node);
    let need = api.ask(|reply| Request::Need { need, node, reply }).await??;
    let mesh = api.ask(Request::Snapshot).await?;
    let known = mesh.nodes.values().filter(|node| node.may_run_tasks && !node.state.has_left());
    let known: Vec<_> = known.map(|node| node.report()).collect();
    // A laptop always sees its own directory, but gets only jobs that no server can run.
    let count = draft.gang.map_or(1, |gang| gang.nodes as usize);
    let needs_server = fits_always_on(&need, count, known.iter().copied());
    let fitting = known.iter().filter(|it| could_fill(&need, it) || it.may_have_more());
    let fitting = fitting.filter(|report| !(needs_server && report.sleeps()));
    let fitting: BTreeMap<_, _> = fitting.map(|report| (report.node, report.incarnation)).collect();
    let owner = peer.account().await.unwrap_or_default();
    let directory =
        inode.map(|inode| Directory { owner: owner.clone(), path: folder.to_vec(), inode });
    let now = clock::now();
    let mut seeing = directory.as_ref().map(|it| api.proofs.of(it, now)).unwrap_or_default();
    seeing.retain(|(node, incarnation)| {
        fitting.get(node) == Some(incarnation)
            && mesh.nodes.get(node).is_some_and(|node| node.state.is_alive())
    });
    let question = |node| {
        let is_open = !seeing.contains(&(node, *fitting.get(&node)?));
        is_open.then(|| ToExecutor::Sees { folder: folder.clone(), token, owner: owner.clone() })
    };
    let answers = api.streams.ask(SEEN_WITHIN, question).await.into_iter();
    let found = answers.filter(|(_, answer)| matches!(answer, ToHome::Sees(true)));
    let found: Seeing = found.filter_map(|(node, _)| Some((node, *fitting.get(&node)?))).collect();
    if let Some(directory) = directory.filter(|_| !found.is_empty()) {
        api.proofs.add(directory, &found, now);
    }
    seeing.extend(found);
    let seeing = seeing.into_iter().map(|(node, _)| node.to_string()).collect();
    Ok(Json(InPlaceNodes { fitting: fitting.len(), seeing }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_counts_only_for_its_user_and_directory_and_is_not_prolonged() {
        let own = Directory { owner: "ada".into(), path: b"/data".into(), inode: [1, 2] };
        let node = |number| Seeing::from([(NodeId([number; 32]), Incarnation(1))]);
        let (proofs, start) = (Proofs::default(), Instant::default());
        proofs.add(own.clone(), &node(1), start);
        assert_eq!(proofs.of(&own, start), node(1));
        assert!(proofs.of(&Directory { owner: "bob".into(), ..own.clone() }, start).is_empty());
        assert!(proofs.of(&Directory { inode: [3, 2], ..own.clone() }, start).is_empty());
        proofs.add(own.clone(), &node(2), start + PROVEN_FOR / 2);
        assert_eq!(proofs.of(&own, start + PROVEN_FOR / 2).len(), 2);
        assert!(proofs.of(&own, start + PROVEN_FOR).is_empty());
    }
}
