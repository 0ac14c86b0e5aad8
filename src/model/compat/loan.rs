//! A label of a node's report says whether its owner lends the node.

use crate::model::report::{Loan, Report};

/// The keys of the label while others may use the node, and while they may not.
const LENT: &str = "gpuvine.lent-by";
const TAKEN_BACK: &str = "gpuvine.taken-back-by";

impl Report {
    pub(crate) fn loan(&self) -> Option<Loan<&str>> {
        let with = |key, is_open| Some(Loan { owner: self.labels.get(key)?.as_str(), is_open });
        with(TAKEN_BACK, false).or_else(|| with(LENT, true))
    }

    pub(crate) fn set_loan(&mut self, loan: Option<&Loan>) {
        self.labels.retain(|key, _| key != LENT && key != TAKEN_BACK);
        let key = |loan: &Loan| if loan.is_open { LENT } else { TAKEN_BACK };
        self.labels.extend(loan.map(|loan| (key(loan).into(), loan.owner.clone())));
    }
}
