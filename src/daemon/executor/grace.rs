//! Shortens the `--grace` of a task to what an admin and the owner of this node allow.

use humantime::format_duration;

use super::Executor;
use super::owner::Owner;
use crate::model::task::TaskSpec;
use crate::model::time::Duration;
use crate::model::user_rule::max_grace_secs;

impl Executor {
    /// Returns a notice for the task's user if the grace was too long.
    pub(super) fn cap_grace(&self, command: &mut TaskSpec, owner: &Owner) -> Option<String> {
        let (asked, user) = (command.grace_secs()?, owner.user());
        let of_admin = max_grace_secs(&self.members.rules_in_force(), user);
        let is_proven = user.0.is_none_or(|node| node == self.launcher.me);
        let lending = self.launcher.lender.get().filter(|it| !is_proven || it.owner != user.1);
        let of_owner = lending.map(|it| (it.max_grace_secs(), "the owner of this node"));
        let caps = of_admin.map(|secs| (secs, "an admin")).into_iter().chain(of_owner);
        let (secs, who) = caps.min().filter(|(secs, _)| *secs < asked)?;
        let secs = secs.max(1);
        *command = std::mem::take(command).with_grace(Some(secs));
        let time = format_duration(Duration::from_secs(secs.into()));
        Some(format!("the job gets only {time} to save its work: {who} has capped --grace"))
    }
}
