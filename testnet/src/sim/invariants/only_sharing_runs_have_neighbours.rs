//! A job without `--share` never has a measured run beside it.

use super::{Fact, Invariant};

#[derive(Debug)]
pub(super) struct Rule;

impl Invariant for Rule {
    fn see(&mut self, fact: &Fact<'_>) -> Result<(), String> {
        match fact {
            Fact::Neighbours { runs } if runs.iter().any(|run| !run.has_agreed) => {
                Err(format!("not all of these have agreed to share their GPU: {runs:?}"))
            }
            _ => Ok(()),
        }
    }
}
