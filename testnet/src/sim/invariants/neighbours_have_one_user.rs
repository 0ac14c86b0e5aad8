//! The measured runs on one GPU belong to one user.

use super::{Fact, Invariant};

#[derive(Debug)]
pub(super) struct Rule;

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Neighbours { runs } if runs.iter().any(|run| run.user != runs[0].user) => {
                Err(format!("several users share a GPU: {runs:?}"))
            }
            _ => Ok(()),
        }
    }
}
