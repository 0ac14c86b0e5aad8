//! Requests about the past of the GPUs. Each is passed on to the nodes that have them.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{ConnectInfo, State};
use futures::StreamExt as _;
use futures::stream;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{Api, Peer};
use crate::api::history::{
    History, HistoryQuery, NodeHistory, Usage, UsageBy, UsageQuery, UsageRow,
};
use crate::api::json::Json;
use crate::api::mesh::SilentNode;
use crate::api::{ApiError, JobView, NodeRef};
use crate::clock;
use crate::core::node::snapshot::NodeStatus;
use crate::daemon::board::{Access, Board};
use crate::daemon::inbox::Request;
use crate::daemon::parameters::{Checked, bad, time};
use crate::daemon::views;
use crate::daemon::watch::history::{NodeQuery, NodeUsage};
use crate::daemon::watch::members_api::{self, MemberError};
use crate::model::id::NodeId;
use crate::model::id::{JobId, whole_job};
use crate::model::order::Order as _;
use crate::model::time::{Duration, WallTime};

/// How long the nodes may take together: for a view or a job, and for a report.
pub(super) const VIEW_WITHIN: Duration = Duration::from_secs(3);
const REPORT_WITHIN: Duration = Duration::from_secs(20);

/// Nodes that are asked at once.
const AT_ONCE: usize = 64;

/// Points of a curve by default and at most, and of all curves of an answer.
const POINTS_DEFAULT: usize = 360;
const POINTS_MAX: usize = 2_000;
const ALL_POINTS_MAX: usize = 500_000;

/// Most tenures of one node, and of all nodes of an answer.
const TENURES_MAX: usize = 2_000;
const ALL_TENURES_MAX: usize = 50_000;

/// Most processes that one node lists.
const PROCESSES_MAX: usize = 64;

/// Most rows of a report, whatever the nodes send.
const ROWS_MAX: usize = 200_000;

const HOUR: u64 = 3_600_000;

/// The parameters that both requests have.
struct Scope<'a> {
    node: Option<&'a str>,
    job: Option<&'a str>,
    since: Option<&'a str>,
    until: Option<&'a str>,
    /// The milliseconds of the period, unless it is given.
    default_span: u64,
    /// Whether nodes without GPUs are asked, too. They may have had some in the period.
    asks_all: bool,
}

/// A node to ask.
struct Asked {
    node: NodeRef,
    gpus: usize,
    state: NodeStatus,
    /// Whether it is named if it does not answer.
    is_needed: bool,
}

impl Api {
    /// The question for the nodes, and those that may have an answer.
    async fn plan(
        &self,
        peer: &Peer,
        scope: Scope<'_>,
    ) -> Result<(NodeQuery, Vec<Asked>), ApiError> {
        let parse = |text: &str| {
            let id = whole_job(text).parse::<JobId>();
            id.map_err(|_| bad("job", text, "use the whole id of a job"))
        };
        let id = scope.job.map(parse).transpose()?;
        let job = match id {
            Some(id) => self.known_job(peer, id).await,
            None => None,
        };
        let until = time("until", scope.until)?.unwrap_or_else(clock::wall);
        let submitted = job.as_ref().and_then(|job| job.submitted.as_ref()?.parse().ok());
        let since = time("since", scope.since)?.unwrap_or_else(|| match (id, submitted) {
            // The clock of the job's node may be behind that of its home.
            (_, Some(WallTime(at))) => WallTime(at.min(until.0).saturating_sub(HOUR)),
            (Some(_), None) => WallTime(0),
            (None, None) => WallTime(until.0.saturating_sub(scope.default_span)),
        });
        if since > until {
            let advice = format!("it has to be before the end, {until}");
            return Err(bad("since", scope.since.unwrap_or_default(), &advice));
        }
        let only = match scope.node.map(str::to_owned) {
            Some(name) => Some(self.ask(|reply| Request::Resolve { name, reply }).await??),
            None => None,
        };
        let names = job.as_ref().and_then(nodes_of);
        let snapshot = match scope.asks_all {
            true => self.all_members(true).await?,
            false => self.ask(Request::Snapshot).await?,
        };
        let nodes = snapshot.in_join_order().into_iter().filter_map(|node| {
            let report = node.report();
            // A node whose driver has failed has no GPUs now, but may have a past.
            let has_had =
                node.state == NodeStatus::Expelled && scope.asks_all && !report.gpus.is_empty();
            let may_have = !node.gpus().is_empty() || has_had || report.may_have_more();
            // The nodes of a job have its use of CPUs and RAM, also without a GPU.
            let may_have_had = (scope.asks_all || names.is_some()) && node.may_run_tasks;
            let is_meant = only.map_or(may_have || may_have_had, |only| only == report.node)
                && names.as_ref().is_none_or(|names| names.contains(&report.name));
            let is_laptop = report.sleeps() && node.gpus().is_empty();
            is_meant.then(|| Asked {
                node: NodeRef { id: report.node, name: report.name.clone() },
                gpus: node.gpus().len(),
                state: node.state,
                is_needed: may_have && !is_laptop || only.is_some(),
            })
        });
        let expected = snapshot.expected.iter().filter(|_| only.is_none() && id.is_none());
        let expected = expected.map(|node| Asked {
            node: node.clone(),
            gpus: 0,
            state: NodeStatus::Down,
            is_needed: true,
        });
        // Up to the present on each node, whose clock may be ahead.
        let until = if scope.until.is_some() { until } else { WallTime(until.0 + HOUR) };
        let question = NodeQuery { since, until, job: id, ..NodeQuery::default() };
        Ok((question, nodes.chain(expected).collect()))
    }

    /// A job of this home or of the board. It does not start a board, which would ask all nodes.
    async fn known_job(&self, peer: &Peer, id: JobId) -> Option<JobView> {
        let prefix = id.to_string();
        if let Ok(Ok(found)) = self.ask(|reply| Request::Job { prefix, reply }).await {
            return Some(views::job(&found.job));
        }
        let find = move |board: &mut Board, access: &Access<'_>| {
            board.job(&id.to_string(), access, clock::wall())
        };
        let watched = self.observer.current()?;
        Some(self.ask_board(&watched, peer, find).await.ok()?.job)
    }

    /// Asks the nodes, and passes each answer on in their order. Returns the others.
    async fn ask_nodes<T: DeserializeOwned + Send + 'static>(
        &self,
        nodes: Vec<Asked>,
        (path, question, within): (&'static str, &NodeQuery, Duration),
        own: impl Future<Output = Result<T, ApiError>>,
        mut each: impl FnMut(&NodeRef, T),
    ) -> Vec<SilentNode> {
        let until = clock::now() + within;
        let mut own = Some(own);
        let answers = stream::iter(nodes).map(|Asked { node, state, is_needed, .. }| {
            let own = own.take_if(|_| node.id == self.streams.me);
            async move {
                // Nodes that hang must leave some time for those that are asked after them.
                let left = until.since(clock::now()).max(within / 4);
                let left = if is_needed { left } else { left.min(VIEW_WITHIN) };
                let answer = match own {
                    Some(own) => {
                        let answer = timeout(left, own).await.or(Err(MemberError::Unreachable));
                        answer.and_then(|read| read.or(Err(MemberError::Failed)))
                    }
                    None if state.has_left() => Err(MemberError::Left),
                    None if state.is_alive() => {
                        let from = (&self.streams, &self.inbox);
                        members_api::get(from, node.id, (path, question), left).await
                    }
                    None => Err(MemberError::Unreachable),
                };
                (node, is_needed, answer)
            }
        });
        let mut answers = answers.buffered(AT_ONCE);
        let mut others = Vec::new();
        while let Some((node, is_needed, answer)) = answers.next().await {
            match answer {
                Ok(answer) => each(&node, answer),
                Err(why) => others.extend(is_needed.then(|| silent(&node, why.to_string()))),
            }
        }
        others
    }
}

fn silent(node: &NodeRef, why: String) -> SilentNode {
    SilentNode { id: node.id.to_string(), name: node.name.clone(), why, age_secs: None }
}

/// The names of the nodes on which a job has run; `None` if its view does not name them all.
fn nodes_of(job: &JobView) -> Option<BTreeSet<String>> {
    let is_known = job.array.is_none() && job.attempt <= 1;
    let names: BTreeSet<String> = views::node_names(job).map(str::to_owned).collect();
    // A job over several nodes that is known only from leases has no node.
    Some(names).filter(|names| is_known && (!names.is_empty() || job.started.is_none()))
}

/// A member could lower the sums of others, or make them infinite, which JSON cannot hold.
fn is_possible(row: &UsageRow) -> bool {
    let UsageRow {
        gpu_secs, measured_secs, idle_secs, busy_secs, wait_secs, wait_max_secs, ..
    } = row;
    let all = [gpu_secs, measured_secs, idle_secs, busy_secs, wait_secs, wait_max_secs];
    all.into_iter().all(|secs| (0.0..1e20).contains(secs))
}

pub(super) async fn history(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(query): Checked<HistoryQuery>,
) -> Result<Json<History>, ApiError> {
    let points = query.points.unwrap_or(POINTS_DEFAULT);
    if points > POINTS_MAX {
        return Err(bad("points", &points.to_string(), "a curve has at most 2000"));
    }
    let scope = Scope {
        node: query.node.as_deref(),
        job: query.job.as_deref(),
        since: query.since.as_deref(),
        until: query.until.as_deref(),
        default_span: HOUR,
        asks_all: false,
    };
    let (mut question, nodes) = api.plan(&peer, scope).await?;
    let gpus: usize = nodes.iter().map(|node| node.gpus).sum();
    question.points = points.min(ALL_POINTS_MAX / gpus.max(1));
    question.tenures = TENURES_MAX.min(ALL_TENURES_MAX / nodes.len().max(1));
    if query.node.is_some() || query.job.is_some() {
        question.processes = PROCESSES_MAX;
    }
    let mut answers = Vec::new();
    let add = |node: &NodeRef, answer: NodeHistory| {
        let has_run = !answer.tenures.is_empty() || !answer.processes.is_empty();
        if question.job.is_none() || has_run || answer.machine.is_some() {
            answers.push(NodeHistory {
                id: node.id.to_string(),
                name: node.name.clone(),
                ..answer
            });
        }
    };
    let own = api.history().curves(question.clone());
    let request = (members_api::HISTORY, &question, VIEW_WITHIN);
    let silent = api.ask_nodes(nodes, request, own, add).await;
    Ok(Json(History { nodes: answers, silent }))
}

pub(super) async fn usage(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(query): Checked<UsageQuery>,
) -> Result<Json<Usage>, ApiError> {
    let UsageQuery { by, utc_offset_secs, .. } = query;
    if utc_offset_secs.unsigned_abs() > 26 * 3_600 {
        return Err(bad("utc_offset_secs", &utc_offset_secs.to_string(), "it is at most 26 hours"));
    }
    let scope = Scope {
        node: query.node.as_deref(),
        job: query.job.as_deref(),
        since: query.since.as_deref(),
        until: query.until.as_deref(),
        default_span: 30 * 24 * HOUR,
        asks_all: query.job.is_none(),
    };
    let (question, nodes) = api.plan(&peer, scope).await?;
    let question = NodeQuery { by, utc_offset_secs, owner: query.owner.clone(), ..question };
    let mut rows: BTreeMap<String, UsageRow> = BTreeMap::new();
    let mut incomplete = Vec::new();
    let mut add = |node: &NodeRef, answer: NodeUsage| {
        let mut why = answer.problem();
        for mut row in answer.rows {
            if !is_possible(&row) {
                why = Some(MemberError::Unreadable.to_string());
                continue;
            }
            if by == UsageBy::Node {
                row.key.clone_from(&node.name);
            }
            let has_room = rows.len() < ROWS_MAX;
            match rows.get_mut(&row.key) {
                Some(sum) => sum.add(&row),
                None if has_room => _ = rows.insert(row.key.clone(), row),
                None => why = Some("has more rows than can be listed".into()),
            }
        }
        incomplete.extend(why.map(|why| silent(node, why)));
    };
    let within = if question.job.is_some() { VIEW_WITHIN } else { REPORT_WITHIN };
    let asked: BTreeSet<NodeId> = nodes.iter().map(|known| known.node.id).collect();
    let own = api.history().usage(question.clone());
    let answers = api.ask_nodes(nodes, (members_api::USAGE, &question, within), own, &mut add);
    let (mut silent, temporary) = tokio::join!(answers, api.copies_from_temporary(&question));
    for (node, copy) in temporary {
        if query.node.is_none() && !asked.contains(&node.id) {
            add(&node, copy);
        }
    }
    for node in &mut silent {
        if let Some((id, copy)) = api.copy_of(node.id.clone(), &question).await {
            add(&NodeRef { id, name: node.name.clone() }, copy);
            node.why = "is away, and is counted from a copy that may lack its last minutes".into();
        }
    }
    silent.extend(incomplete);
    let mut rows: Vec<UsageRow> = rows.into_values().collect();
    if by != UsageBy::Day {
        rows.order_by(|one, other| other.gpu_secs.total_cmp(&one.gpu_secs));
    }
    let until = if query.until.is_some() { question.until } else { clock::wall() };
    let reservations = api.reservations(question.since..until);
    let (since, until) = (format!("{:.3}", question.since), format!("{until:.3}"));
    Ok(Json(Usage { since, until, rows, silent, reservations }))
}

pub(super) async fn history_for_member(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(mut question): Checked<NodeQuery>,
) -> Result<Json<NodeHistory>, ApiError> {
    let _place = api.admit_member(&peer, members_api::HISTORY)?;
    question.points = question.points.min(POINTS_MAX);
    question.tenures = question.tenures.min(TENURES_MAX);
    question.processes = question.processes.min(PROCESSES_MAX);
    api.history().curves(question).await.map(Json)
}

pub(super) async fn usage_for_member(
    State(api): State<Api>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Checked(question): Checked<NodeQuery>,
) -> Result<Json<NodeUsage>, ApiError> {
    let _place = api.admit_member(&peer, members_api::USAGE)?;
    api.history().usage(question).await.map(Json)
}
