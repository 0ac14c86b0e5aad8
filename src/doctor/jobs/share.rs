//! Tries whether the driver keeps a job to its share of a GPU's memory.

use super::{Jobs, end};
use crate::doctor::Finding;
use crate::gpu::limits::{self, FIRST_DRIVER};
use crate::gpu::{Findings, Order};

/// The share of the job, which has room for CUDA itself, and what the job tries to take beyond it.
pub(super) const SHARE: &str = "1G";
const EXCESS_BYTES: usize = 1 << 30;

impl Jobs<'_> {
    pub(super) async fn try_share(&self, driver: Option<&str>, order: &Order) -> Finding {
        if !driver.is_some_and(limits::exist_in) {
            let found = format!("not enforced, because that needs driver {FIRST_DRIVER}");
            return Finding::ok("shares", found);
        }
        let order = Order { excess_bytes: Some(EXCESS_BYTES), ..order.clone() };
        let (findings, child) = self.probe::<Findings>(1, &order).await;
        end(child).await;
        let has_exceeded = findings.and_then(|findings| {
            findings.cuda.map_err(|error| error.why)?;
            findings.has_exceeded.ok_or_else(|| "CUDA has failed to allocate".to_owned())
        });
        match has_exceeded {
            Ok(false) => {
                Finding::ok("shares", format!("a job with a share of {SHARE} could not take more"))
            }
            Ok(true) => Finding::warning(
                "shares",
                format!(
                    "not enforced: a job with a share of {SHARE} took more; the driver's limits \
                     need a daemon that runs as root, and cgroup v2"
                ),
            ),
            Err(why) => Finding::problem("shares", format!("a job with a share has failed: {why}"))
                .fix("gpuvine why doctor"),
        }
    }
}
