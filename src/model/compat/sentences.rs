//! The sentences by which released versions tell cases apart.
//!
//! Nodes and clients of other versions look for these words, so they cannot be changed. New cases
//! get a type instead.

use std::fmt::Display;

use crate::model::grant::Refusal;
use crate::model::report::Report;

const STOPPING: &str = "it stops";
const ON_TRIAL: &str = "it tries a new version";

/// Why a node takes no new tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drain<'a> {
    /// The daemon hands its jobs over before it stops.
    Stopping,
    /// An upgrade of the daemon is not confirmed yet.
    OnTrial,
    /// The operator has drained the node, with this reason.
    ByOperator(&'a str),
}

impl Drain<'_> {
    /// The value of [`Report::drained`].
    pub(crate) fn text(self) -> String {
        match self {
            Self::Stopping => STOPPING,
            Self::OnTrial => ON_TRIAL,
            Self::ByOperator(why) => why,
        }
        .to_owned()
    }
}

impl Report {
    /// Why the node is drained, if it is.
    pub(crate) fn drain(&self) -> Option<Drain<'_>> {
        Some(match self.drained.as_deref()? {
            STOPPING => Drain::Stopping,
            ON_TRIAL => Drain::OnTrial,
            why => Drain::ByOperator(why),
        })
    }

    /// Whether the node's tasks should leave it. They outlive a daemon that only restarts.
    pub(crate) fn is_drained_by_operator(&self) -> bool {
        matches!(self.drain(), Some(Drain::ByOperator(_)))
    }
}

/// What a message for users says, by its first words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sentence {
    /// An executor refuses a task because the results of an earlier job are out of reach. The job
    /// waits, however often it hears that.
    AwaitsResults,
    /// A node has removed the files that a client asks for.
    FilesRemoved,
    /// A job has left no results, because its node was lost.
    LostWithNode,
    /// A node does not know a task that has run there.
    NoRecord,
    /// A node waits to be admitted to its mesh.
    NotAdmitted,
    /// A node cannot give namespaces to its tasks.
    NotIsolated,
    /// A task cannot get its files, because their sender is suspended. The job waits for that.
    SenderSuspended,
    /// A task has more results than the reader can take.
    TooLarge,
    /// A node cannot keep the tasks of different users apart in every way.
    UsersShare,
}

impl Sentence {
    const ALL: [Self; 9] = [
        Self::AwaitsResults,
        Self::FilesRemoved,
        Self::LostWithNode,
        Self::NoRecord,
        Self::NotAdmitted,
        Self::NotIsolated,
        Self::SenderSuspended,
        Self::TooLarge,
        Self::UsersShare,
    ];

    const fn start(self) -> &'static str {
        match self {
            Self::AwaitsResults => "waiting for the results of ",
            Self::FilesRemoved => "files removed ",
            Self::LostWithNode => "it was lost with its node",
            Self::NoRecord => "its node no longer has a record of the task",
            Self::NotAdmitted => "not yet admitted to mesh ",
            Self::NotIsolated => "not isolated: ",
            Self::SenderSuspended => "the command that sends its files is suspended: run `fg`",
            Self::TooLarge => "the files have ",
            Self::UsersShare => "users share ",
        }
    }

    /// What a message says, if it is one of these sentences.
    pub(crate) fn of(message: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|sentence| message.starts_with(sentence.start()))
    }

    /// The message that has this sentence's first words, followed by `rest`.
    pub(crate) fn with(self, rest: impl Display) -> String {
        format!("{}{rest}", self.start())
    }

    /// The end of a text with several messages, from the start of this sentence.
    pub(crate) fn find_in(self, text: &str) -> Option<&str> {
        text.find(self.start()).map(|at| &text[at..])
    }
}

impl Refusal {
    /// Whether the executor cannot reach the results or the files that the task starts with.
    pub(crate) fn awaits_inputs(&self) -> bool {
        let Self::CannotStart { why, .. } = self else { return false };
        matches!(Sentence::of(why), Some(Sentence::AwaitsResults | Sentence::SenderSuspended))
    }
}
