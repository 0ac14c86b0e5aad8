//! Slurm's notations, and what else the client and the keeper of a job's steps share.

pub(crate) mod hostlist;
pub(crate) mod limits;
pub(crate) mod patterns;
pub(crate) mod processes;
pub(crate) mod setup;
