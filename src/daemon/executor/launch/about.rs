//! What is stored beside a task for a later daemon.

use serde::{Deserialize, Serialize};

use super::services::Roles;
use crate::core::executor::ledger::LeaseRecord;
use crate::model::compat::task::ResultFiles;
use crate::model::results::Wanted;
use crate::model::stream::Offer;
use crate::runtime::{Keeping, Owed, ResultsState};

/// Most bytes of the patterns of results that are kept. With more, `pull` gets all files.
const WANTED_MAX: usize = 16 * 1024;

/// Version 0.1 reads and writes it as a plain lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct About {
    #[serde(flatten)]
    pub(super) lease: LeaseRecord,
    #[serde(default)]
    pub(super) keeping: Keeping,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) roles: Option<Roles>,
}

impl About {
    pub(super) fn new(lease: LeaseRecord, offer: &Offer, user: &str) -> Self {
        let results = offer.command.options().results;
        let owed = Owed {
            results: results.as_ref().map_or(ResultsState::Unnamed, |_| ResultsState::Undelivered),
            output: !offer.follow && !offer.command.watched,
            ..Owed::default()
        };
        let wanted = match results {
            Some(ResultFiles::Named(wanted)) => Some(wanted).filter(is_short),
            _ => None,
        };
        let keeping = Keeping {
            user: user.to_owned(),
            job: offer.part_of(),
            name: lease.name.clone(),
            has_unlisted_results: wanted.is_none() && owed.results == ResultsState::Undelivered,
            wanted,
            is_batch: offer.batch.is_some(),
            has_element_folders: offer.batch.is_some() && offer.command.files.is_none(),
            owed,
            ..Keeping::default()
        };
        Self { lease, keeping, roles: None }
    }
}

fn is_short(wanted: &Wanted) -> bool {
    serde_json::to_vec(wanted).is_ok_and(|json| json.len() <= WANTED_MAX)
}
