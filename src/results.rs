//! Brings the files that a job has changed to its user's machine, and on to the next job.
//!
//! A user has one picture: the job ran in my directory. Four parts keep to that picture.
//!
//! 1. **The rule** (`rule.rs`) compares three hashes for each path, as git does in a merge: the
//!    local file, what the job was given, and what has last arrived there. A local file is replaced
//!    or deleted only if the job has had its content. Otherwise both versions are kept.
//! 2. **The scope** (`scope.rs`) decides to which paths the rule is applied without `gpuvine pull`.
//!    Options and answers choose the scope. Names and sizes can keep a file on its node, but never
//!    discard it.
//! 3. **The account** (`account.rs`) lists what has stayed on nodes, and why. `arrival.rs` says
//!    whether the rest is here or on its way. Commands and views read these two.
//! 4. **The plan** (`plan.rs`) says what a new job does about the results of each earlier job that
//!    are not here: wait, download them first, fetch them from their nodes, start without them, or
//!    refuse. `earlier.rs` observes those jobs and carries out the plan.
//!
//! These four do no I/O. The scope gets its facts about local files through a trait.
//!
//! `download.rs` is the only download of results. It applies the scope and the rule, flushes the
//! files, records the account, and confirms to the nodes what they may remove. `run`, the daemon's
//! deliveries, arrays, shared paths, `pull` and the plan all use it. The bytes are written by
//! `content/destination.rs`, which gives the files of a checkpoint their names together.
//!
//! The index (`index.rs`) stores the accounts and the hashes of one project. Without the index, a
//! result may get a second name, and `rebuild.rs` asks the nodes what they keep. No file is lost.
//! `coverage.rs` says which results a new index, or a copy of a project, may lack, and
//! `marks.rs` shows that a project has had another index.

pub(crate) mod account;
pub(crate) mod arrival;
pub(crate) mod coverage;
pub(crate) mod download;
pub(crate) mod earlier;
pub(crate) mod index;
mod indexed_job;
pub(crate) mod indexes;
pub(crate) mod lending;
pub(crate) mod limits;
pub(crate) mod marks;
mod plan;
pub(crate) mod pulls;
mod rebuild;
pub(crate) mod rule;
pub(crate) mod scope;
pub(crate) mod unnamed;
pub(crate) mod wanted;
