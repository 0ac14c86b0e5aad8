//! What the admins of a mesh have set for users and groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
use super::id::{GpuUuid, NodeId};
use super::report::ALL_USERS;
use super::time::{Duration, WallTime};

/// A job without a time limit does not start on GPUs whose booking begins within this time. If it
/// never could, a booking for next month would leave them empty until then.
pub(crate) const LEAD: Duration = Duration::from_hours(24);

/// The rules by user, or by `@` and the name of a group. Groups and then [`ALL_USERS`] give the
/// values that the rule of a user leaves open.
pub type UserRules = BTreeMap<String, UserRule>;

/// A user's name, after the node on which it is only the name of an account.
pub(crate) type UserName<'a> = (Option<NodeId>, &'a str);

/// The rule of one user or group.
#[serde_with::apply(Option => #[serde(skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct UserRule {
    /// Most GPUs that the user, or all members together, may have at once; `u32::MAX` for any
    /// number. With `None`, the founder's `gpus_per_user` applies.
    pub gpus: Option<u32>,
    /// Waiting jobs of users with a higher priority start first. The default is 0.
    pub priority: Option<i32>,
    /// For how many users it counts in the fair share.
    pub share: Option<u32>,
    /// The highest `--priority`.
    pub max_priority: Option<i8>,
    /// The longest `--time`; 0 for any.
    pub max_time_secs: Option<u64>,
    /// The longest `--grace`.
    pub max_grace_secs: Option<u32>,
    /// The users of a group.
    #[serde(skip_serializing_if = "is_default")]
    pub members: BTreeSet<String>,
    /// The GPUs that are reserved for it.
    #[serde(skip_serializing_if = "is_default")]
    pub bookings: Vec<Booking>,
    /// Those of its users whom a ticket names. Each node works this out itself.
    #[serde(skip)]
    pub with_ticket: BTreeSet<String>,
}

impl UserRule {
    /// Whether somebody with the name of one of its users is that user. Anybody can name an account
    /// on their own machine, so an account does not count if a ticket has the name.
    fn accepts(&self, (account_on, name): UserName<'_>) -> bool {
        account_on.is_none() || !self.with_ticket.contains(name)
    }
}

/// GPUs that an admin has reserved between two times. Users call it a reservation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Booking {
    /// Names it in commands.
    pub id: String,
    /// Its start.
    pub from: WallTime,
    /// Its end.
    pub until: WallTime,
    /// The GPUs.
    pub gpus: BTreeSet<GpuUuid>,
    /// The names of their nodes, for people.
    pub nodes: String,
}

impl Booking {
    pub(crate) fn is_active(&self, at: WallTime) -> bool {
        (self.from..self.until).contains(&at)
    }
}

/// The groups of a user, by name.
pub(crate) fn groups_of<'a>(
    rules: &'a UserRules,
    user: UserName<'a>,
) -> impl Iterator<Item = (&'a String, &'a UserRule)> {
    let groups = rules.range::<str, _>((Bound::Included("@"), Bound::Excluded("A")));
    groups.filter(move |(_, rule)| rule.members.contains(user.1) && rule.accepts(user))
}

/// A value from the rule of a user, or else from that of a group, or else from that for all.
pub(crate) fn value_for<T>(
    rules: &UserRules,
    user: UserName<'_>,
    value: impl Fn(&UserRule) -> Option<T>,
) -> Option<T> {
    let groups = groups_of(rules, user).map(|(_, rule)| rule);
    rules.get(user.1).into_iter().chain(groups).chain(rules.get(ALL_USERS)).find_map(value)
}

/// The longest time limit that the jobs of a user may have.
pub(crate) fn max_time_secs(rules: &UserRules, user: UserName<'_>) -> Option<u64> {
    value_for(rules, user, |rule| rule.max_time_secs).filter(|secs| *secs > 0)
}

/// The longest grace that the jobs of a user get. It would otherwise be a way around `--max-time`.
#[cfg(feature = "daemon")]
pub(crate) fn max_grace_secs(rules: &UserRules, user: UserName<'_>) -> Option<u32> {
    value_for(rules, user, |rule| rule.max_grace_secs)
        .or_else(|| max_time_secs(rules, user)?.try_into().ok())
}

/// All bookings, each with its user or group.
pub(crate) fn bookings(rules: &UserRules) -> impl Iterator<Item = (&str, &Booking)> {
    rules.iter().flat_map(|(name, rule)| rule.bookings.iter().map(|it| (name.as_str(), it)))
}

/// Those of them that have not ended.
pub(crate) fn open_bookings(
    rules: &UserRules,
    now: WallTime,
) -> impl Iterator<Item = (&str, &Booking)> {
    bookings(rules).filter(move |(_, it)| it.until > now)
}

/// Whether a name is that of a user, or of one of the user's groups.
pub(crate) fn includes(rules: &UserRules, name: &str, user: UserName<'_>) -> bool {
    let rule = rules.get(name);
    let has_name = match name.starts_with('@') {
        true => rule.is_some_and(|rule| rule.members.contains(user.1)),
        false => name == user.1,
    };
    has_name && rule.is_none_or(|rule| rule.accepts(user))
}
