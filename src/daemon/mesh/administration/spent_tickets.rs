//! Revokes the ticket of an admin as soon as its uses are spent. A dishonest member could otherwise
//! admit another admin with a copy of that ticket.

use std::sync::Arc;

use super::Administration;
use crate::api::ApiError;
use crate::auth::Subject;
use crate::clock;
use crate::model::time::{Duration, WallTime};

/// The audit log shows this account as the author.
const ACCOUNT: &str = "gpuvine";

const TRY_AGAIN: Duration = Duration::from_mins(1);

impl Administration {
    /// Runs as long as the daemon.
    pub(super) async fn revoke_spent_tickets(self: Arc<Self>) {
        loop {
            match self.revoke_those_known().await {
                Ok(()) => self.policy.ticket_used().await,
                Err(error) => {
                    tracing::warn!("cannot revoke the used ticket of an admin: {error}");
                    clock::sleep_until(Some(clock::now() + TRY_AGAIN)).await;
                }
            }
        }
    }

    async fn revoke_those_known(self: &Arc<Self>) -> Result<(), ApiError> {
        let mesh_key = self.mesh_key().await?;
        let tickets = self.policy.with(|members| members.spent_admin_tickets(mesh_key.is_some()));
        if tickets.is_empty() {
            return Ok(());
        }

        let admin = self.admin(ACCOUNT.into(), mesh_key)?;
        for ticket in tickets {
            // All known uses are spared, also one that a clock has dated into the future.
            admin.ban(Subject::Ticket(ticket), String::new(), Some(WallTime(u64::MAX))).await?;
        }
        Ok(())
    }
}
