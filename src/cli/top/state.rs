//! All that `top` knows and shows, and how answers of the daemon change it.

use std::collections::{BTreeMap, BTreeSet};

use ratatui::style::{Color, Style};

use super::canvas::{PLAIN, USERS};
use super::cursor::Cursor;
use super::log;
use super::rows::{self, Row, Totals};
use super::selected::{JobDetail, Lower, Request, Target};
use crate::api::attach::Frame;
use crate::api::history::{History, HistoryQuery};
use crate::api::mesh::{JobPage, JobsQuery, MeshJob, MeshNode, MeshView};
use crate::cli::jobs::may_train;
use crate::client::elements::Elements;
use crate::client::failure::{Diagnosis, has_failed_task};
use crate::client::transcript::Transcript;
use crate::clock;
use crate::model::time::{Duration, Instant};

/// Most jobs in a list: one page of the API. A filter finds the others.
pub(super) const LISTED_MAX: usize = 1_000;

/// A list grows by so many jobs when the selection comes near its end.
const LISTED_STEP: usize = 100;

/// A mesh with more GPUs is shown with one line for each node at first.
const UNFOLDED_MAX: usize = 128;

/// Most users whose colour is remembered.
const COLORED_MAX: usize = 4_096;

/// The values of the API's `sort` that the key `o` goes through, and what they mean.
pub(super) const ORDERS: [(Option<&str>, &str); 6] = [
    (None, "time and place in the queue"),
    (Some("name"), "name"),
    (Some("owner"), "user"),
    (Some("-gpus"), "GPUs"),
    (Some("node"), "node"),
    (Some("state"), "state"),
];

/// The table of elements is loaded in parts that begin at multiples of this row.
const ELEMENTS_STEP: usize = 20;

/// Most failed jobs of a list whose output is read at once, and whose error is remembered.
const DIAGNOSED_MAX: usize = 12;
const DIAGNOSES_MAX: usize = 2 * LISTED_MAX;

/// Points of a curve.
const POINTS: usize = 240;

/// How long the result of an action is shown.
const MESSAGE_FOR: Duration = Duration::from_secs(8);

/// A list of the overview.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pane {
    Gpus,
    Queue,
    Running,
    Ended,
}

impl Pane {
    pub(super) const ALL: [Self; 4] = [Self::Gpus, Self::Queue, Self::Running, Self::Ended];
}

/// What fills the screen.
pub(super) enum Page {
    Overview,
    Job(Box<JobDetail>),
    /// The node with this id.
    Node(String),
}

/// What takes the keys before the page does.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Normal,
    Filter,
    /// With the first line that is visible.
    Help(usize),
    Confirm(Request, Target),
}

/// Something that is requested from the daemon for as long as the state needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Mesh,
    Jobs(Pane, JobsQuery),
    History(HistoryQuery),
    // These have the id of a job.
    Job(String),
    Usage(String),
    Progress(String),
    /// Also says whether the job has ended, because its hint changes then.
    Diagnosis(String, bool),
    Request(String, Request),
    /// Also has the rows of the table.
    Elements(String, std::ops::Range<usize>),
    /// Also has [`JobDetail::task`].
    Log(String, u32),
}

/// An answer about a [`Subject`]. Errors are shown to the user.
pub(super) enum Update {
    Mesh(anyhow::Result<MeshView>),
    Jobs(Pane, anyhow::Result<JobPage>),
    History(HistoryQuery, anyhow::Result<History>),
    Job(anyhow::Result<MeshJob>),
    Usage(String),
    Diagnosis(String, Diagnosis),
    Progress(String, String),
    Answered(String, Request, anyhow::Result<String>),
    Elements(usize, anyhow::Result<Elements>),
    LogStart(Box<Transcript>),
    Log(Frame),
    LogEnd(String),
}

pub(super) struct State {
    pub(super) mesh: MeshView,
    /// When `mesh` arrived.
    pub(super) mesh_at: Instant,
    /// Why there is no newer one.
    pub(super) trouble: Option<String>,
    pub(super) totals: Totals,
    pub(super) rows: Vec<Row>,
    /// By [`Pane`]; that of the GPUs stays `None`.
    lists: [Option<anyhow::Result<JobPage>>; 4],
    history: Option<(HistoryQuery, anyhow::Result<History>)>,
    pub(super) cursors: [Cursor; 4],
    pub(super) focus: Pane,
    /// The list that the user has last used. It has the focus unless it is empty.
    pub(super) chosen: Pane,
    pub(super) page: Page,
    pub(super) mode: Mode,
    pub(super) filter: String,
    /// Whether nodes have one line, and the ids of those for which the opposite holds.
    pub(super) is_folded: bool,
    pub(super) toggled: BTreeSet<String>,
    /// Whether the last picture of the overview had room for curves.
    pub(super) has_curves: bool,
    /// The requests that the daemon has not answered yet, each with the id of its job.
    pub(super) requests: BTreeSet<(String, Request)>,
    /// Why the jobs have failed that were shown, by their ids.
    pub(super) diagnoses: BTreeMap<String, Diagnosis>,
    /// The step and the loss of the running jobs that were shown, by their ids.
    pub(super) progress: BTreeMap<String, String>,
    /// The order of the lists of jobs: a position in [`ORDERS`].
    pub(super) order: usize,
    message: Option<(anyhow::Result<String>, Instant)>,
    colors: BTreeMap<String, u8>,
}

impl State {
    pub(super) fn new(mesh: MeshView, filter: String) -> Self {
        let mut state = Self {
            is_folded: Totals::of(&mesh).gpus > UNFOLDED_MAX,
            mesh: MeshView::default(),
            mesh_at: clock::now(),
            trouble: None,
            totals: Totals::default(),
            rows: Vec::new(),
            lists: Default::default(),
            history: None,
            cursors: Default::default(),
            focus: Pane::Gpus,
            chosen: Pane::Gpus,
            page: Page::Overview,
            mode: Mode::Normal,
            filter,
            toggled: BTreeSet::new(),
            has_curves: false,
            requests: BTreeSet::new(),
            diagnoses: BTreeMap::new(),
            progress: BTreeMap::new(),
            order: 0,
            message: None,
            colors: BTreeMap::new(),
        };
        state.on_mesh(mesh);
        state.select_first_gpu();
        state
    }

    /// `None` until the daemon has answered.
    pub(super) fn list(&self, pane: Pane) -> Option<&anyhow::Result<JobPage>> {
        self.lists[pane as usize].as_ref()
    }

    pub(super) fn jobs(&self, pane: Pane) -> &[MeshJob] {
        self.list(pane).and_then(|list| list.as_ref().ok()).map_or(&[], |page| &page.jobs)
    }

    pub(super) fn len(&self, pane: Pane) -> usize {
        if pane == Pane::Gpus { self.rows.len() } else { self.jobs(pane).len() }
    }

    /// The history that belongs to the page.
    pub(super) fn history(&self) -> Option<&anyhow::Result<History>> {
        let (query, history) = self.history.as_ref()?;
        (*query == self.history_query()).then_some(history)
    }

    pub(super) fn color(&self, user: &str) -> Style {
        self.colors.get(user).map_or(PLAIN, |color| PLAIN.fg(Color::Indexed(*color)))
    }

    pub(super) fn is_node_folded(&self, node: &MeshNode) -> bool {
        self.is_folded != self.toggled.contains(&node.id)
    }

    /// Shows the result of an action for some seconds.
    pub(super) fn tell(&mut self, message: anyhow::Result<String>) {
        self.message = Some((message, clock::now() + MESSAGE_FOR));
    }

    pub(super) fn message(&self) -> Option<&anyhow::Result<String>> {
        self.message.as_ref().filter(|(_, until)| clock::now() < *until).map(|(text, _)| text)
    }

    pub(super) fn dismiss_message(&mut self) {
        self.message = None;
    }

    /// The request for the jobs of a list.
    pub(super) fn query(&self, pane: Pane, limit: usize) -> JobsQuery {
        let states = match pane {
            Pane::Queue => "waiting",
            Pane::Gpus | Pane::Running => "starting,running",
            Pane::Ended => "ended",
        };
        JobsQuery {
            state: Some(states.into()),
            text: Some(self.filter.trim().to_owned()).filter(|text| !text.is_empty()),
            limit: Some(limit.min(LISTED_MAX)),
            sort: ORDERS[self.order].0.map(Into::into),
            ..JobsQuery::default()
        }
    }

    fn history_query(&self) -> HistoryQuery {
        let all = HistoryQuery { points: Some(POINTS), ..HistoryQuery::default() };
        match &self.page {
            Page::Overview => all,
            Page::Job(detail) => HistoryQuery { job: Some(detail.target.id.clone()), ..all },
            Page::Node(id) => HistoryQuery { node: Some(id.clone()), ..all },
        }
    }

    /// What the page needs from the daemon.
    pub(super) fn subjects(&self) -> Vec<Subject> {
        let mut subjects = vec![Subject::Mesh];
        subjects.extend(self.requests.iter().map(|(id, what)| Subject::Request(id.clone(), *what)));
        let history = Subject::History(self.history_query());
        match &self.page {
            Page::Overview => {
                for pane in [Pane::Queue, Pane::Running, Pane::Ended] {
                    let Cursor { selected, visible, .. } = self.cursors[pane as usize];
                    let limit = (selected + visible + 1).next_multiple_of(LISTED_STEP);
                    subjects.push(Subject::Jobs(pane, self.query(pane, limit)));
                }
                subjects.extend(self.has_curves.then_some(history));

                let Cursor { first, visible, .. } = self.cursors[Pane::Ended as usize];
                let shown = self.jobs(Pane::Ended).iter().skip(first).take(visible);
                let unexplained = shown.filter(|MeshJob { job, may_access, .. }| {
                    *may_access && has_failed_task(job) && !self.diagnoses.contains_key(&job.id)
                });
                let ids = unexplained.take(DIAGNOSED_MAX).map(|entry| entry.job.id.clone());
                subjects.extend(ids.map(|id| Subject::Diagnosis(id, true)));

                let Cursor { first, visible, .. } = self.cursors[Pane::Running as usize];
                let shown = self.jobs(Pane::Running).iter().skip(first).take(visible);
                let own = shown.filter(|entry| entry.may_access && may_train(&entry.job));
                subjects.extend(own.map(|entry| Subject::Progress(entry.job.id.clone())));
            }
            Page::Node(_) => subjects.push(history),
            Page::Job(detail) => {
                let id = || detail.target.id.clone();
                subjects.push(Subject::Job(id()));
                if !detail.is_log_only || detail.lower == Lower::Processes {
                    subjects.extend([history, Subject::Usage(id())]);
                }
                let has_ended = detail.view().is_some_and(|job| job.state.is_ended());
                if has_ended || detail.view().is_some_and(has_failed_task) {
                    subjects.push(Subject::Diagnosis(id(), has_ended));
                }
                if detail.lower == Lower::Elements {
                    let Cursor { first, visible, .. } = detail.element_cursor;
                    let start = first - first % ELEMENTS_STEP;
                    let end = (first + visible.max(1)).next_multiple_of(ELEMENTS_STEP);
                    subjects.push(Subject::Elements(id(), start..end));
                }
                let task = detail.view().and_then(log::replicas).unwrap_or(detail.task);
                subjects.push(Subject::Log(id(), task));
            }
        }
        subjects
    }

    pub(super) fn on_update(&mut self, update: Update) {
        match (update, &mut self.page) {
            (Update::Mesh(Ok(mesh)), _) => self.on_mesh(mesh),
            (Update::Mesh(Err(why)), _) => self.trouble = Some(why.to_string()),
            (Update::Jobs(pane, list), _) => self.on_jobs(pane, list),
            (Update::History(query, history), _) => self.history = Some((query, history)),
            (Update::Answered(id, request, result), _) => {
                self.requests.remove(&(id, request));
                self.tell(result);
            }
            (Update::Diagnosis(id, diagnosis), _) => {
                if self.diagnoses.len() >= DIAGNOSES_MAX {
                    self.diagnoses.clear();
                }
                self.diagnoses.insert(id, diagnosis);
            }
            (Update::Progress(id, progress), _) => {
                if self.progress.len() >= DIAGNOSES_MAX {
                    self.progress.clear();
                }
                self.progress.insert(id, progress);
            }
            (Update::Job(job), Page::Job(detail)) => detail.update(job),
            (Update::Usage(line), Page::Job(detail)) => detail.usage = Some(line),
            (Update::Elements(first, rows), Page::Job(detail)) => {
                detail.elements = Some((first, rows));
            }
            (Update::LogStart(transcript), Page::Job(detail)) => detail.log.restart(*transcript),
            (Update::Log(frame), Page::Job(detail)) => detail.log.transcript.add(&frame),
            (Update::LogEnd(why), Page::Job(detail)) => detail.log.note = Some(why),
            // The user has left the job's page.
            _ => {}
        }
    }

    fn on_mesh(&mut self, mesh: MeshView) {
        let before = std::mem::replace(&mut self.mesh, mesh);
        (self.mesh_at, self.trouble, self.totals) = (clock::now(), None, Totals::of(&self.mesh));
        for (user, _) in &self.totals.users {
            give_color(&mut self.colors, user);
        }
        let selected = self.selected_row();
        self.list_rows();
        let key = selected.map(|row| row.key(&before));
        let index = self.rows.iter().position(|row| Some(row.key(&self.mesh)) == key);
        self.cursors[Pane::Gpus as usize].follow(index, self.rows.len());
    }

    fn on_jobs(&mut self, pane: Pane, list: anyhow::Result<JobPage>) {
        let mut cursor = self.cursors[pane as usize];
        // At the top of a list without the focus, the selection stays there to show new jobs.
        let is_chosen = self.focus == pane || cursor.selected > 0;
        let id = self.jobs(pane).get(cursor.selected).filter(|_| is_chosen).map(|it| &it.job.id);
        let jobs = list.as_ref().map_or(&[][..], |page| &page.jobs);
        cursor.follow(jobs.iter().position(|it| Some(&it.job.id) == id), jobs.len());
        jobs.iter().for_each(|it| give_color(&mut self.colors, &it.job.owner));
        self.cursors[pane as usize] = cursor;
        self.lists[pane as usize] = Some(list);
        self.place_focus();
    }

    fn place_focus(&mut self) {
        let mut panes = [self.chosen].into_iter().chain(Pane::ALL);
        self.focus = panes.find(|pane| self.len(*pane) > 0).unwrap_or(self.chosen);
    }

    /// Moves the focus to the next list that has a row, or to the previous one.
    pub(super) fn move_focus(&mut self, is_forward: bool) {
        let mut panes = Pane::ALL;
        panes.rotate_left(self.focus as usize + usize::from(is_forward));
        if !is_forward {
            panes.reverse();
        }
        self.chosen = panes.into_iter().find(|pane| self.len(*pane) > 0).unwrap_or(self.chosen);
        self.place_focus();
    }

    pub(super) fn selected_row(&self) -> Option<Row> {
        self.rows.get(self.cursors[Pane::Gpus as usize].selected).copied()
    }

    fn list_rows(&mut self) {
        self.rows = rows::list(&self.mesh, &self.filter, |node| self.is_node_folded(node));
        self.place_focus();
    }

    /// Lists the GPUs again after nodes were folded or unfolded. The selection stays in its node.
    pub(super) fn on_folded(&mut self) {
        let selected = self.selected_row();
        self.list_rows();
        let node = selected.map(|row| row.key(&self.mesh).0);
        let index = self.rows.iter().position(|row| Some(row.key(&self.mesh).0) == node);
        self.cursors[Pane::Gpus as usize].follow(index, self.rows.len());
    }

    /// The text that the user edits after `/`: the search of a log, or the filter of the lists.
    pub(super) fn edited_filter(&mut self) -> &mut String {
        match &mut self.page {
            Page::Job(detail) => &mut detail.log.search,
            Page::Overview | Page::Node(_) => &mut self.filter,
        }
    }

    /// Begins all lists at their tops after the filter has changed.
    pub(super) fn on_filter(&mut self) {
        self.list_rows();
        self.cursors = Default::default();
        self.select_first_gpu();
    }

    fn select_first_gpu(&mut self) {
        let is_gpu = self.rows.get(1).is_some_and(|row| row.of(&self.mesh).1.is_some());
        self.cursors[Pane::Gpus as usize].selected = usize::from(is_gpu);
    }

    /// The job of the page, or of the selected line.
    pub(super) fn target(&self) -> Option<Target> {
        let (id, name, owner) = match (&self.page, self.focus) {
            (Page::Job(detail), _) => return Some(detail.target.clone()),
            (Page::Node(_), _) => return None,
            (Page::Overview, Pane::Gpus) => {
                let job = self.selected_row()?.of(&self.mesh).2?;
                (&job.id, &job.name, &job.owner)
            }
            (Page::Overview, pane) => {
                let job = &self.jobs(pane).get(self.cursors[pane as usize].selected)?.job;
                (&job.id, &job.name, &job.owner)
            }
        };
        Some(Target { id: id.clone(), name: name.clone(), owner: owner.clone() })
    }
}

/// Users get the colours in turn, so that few users never have the same one.
fn give_color(colors: &mut BTreeMap<String, u8>, user: &str) {
    if !colors.contains_key(user) && colors.len() < COLORED_MAX {
        colors.insert(user.into(), USERS[colors.len() % USERS.len()]);
    }
}
