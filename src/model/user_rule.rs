//! What the admins of a mesh have set for users and groups.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::cbor::is_default;
use super::id::GpuUuid;
use super::report::ALL_USERS;
use super::time::{Duration, WallTime};

/// A job without a time limit does not start on GPUs whose booking begins within this time. If it
/// never could, a booking for next month would leave them empty until then.
pub(crate) const LEAD: Duration = Duration::from_hours(24);

/// The rules by user, or by `@` and the name of a group. Groups and then [`ALL_USERS`] give the
/// values that the rule of a user leaves open.
pub type UserRules = BTreeMap<String, UserRule>;

/// The rule of one user or group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct UserRule {
    /// Most GPUs that the user, or all members together, may have at once; `u32::MAX` for any
    /// number. With `None`, the founder's `gpus_per_user` applies.
    #[serde(skip_serializing_if = "is_default")]
    pub gpus: Option<u32>,
    /// Waiting jobs of users with a higher priority start first. The default is 0.
    #[serde(skip_serializing_if = "is_default")]
    pub priority: Option<i32>,
    /// For how many users it counts in the fair share.
    #[serde(skip_serializing_if = "is_default")]
    pub share: Option<u32>,
    /// The highest `--priority`.
    #[serde(skip_serializing_if = "is_default")]
    pub max_priority: Option<i8>,
    /// The longest `--time`; 0 for any.
    #[serde(skip_serializing_if = "is_default")]
    pub max_time_secs: Option<u64>,
    /// The users of a group.
    #[serde(skip_serializing_if = "is_default")]
    pub members: BTreeSet<String>,
    /// The GPUs that are reserved for it.
    #[serde(skip_serializing_if = "is_default")]
    pub bookings: Vec<Booking>,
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
    user: &'a str,
) -> impl Iterator<Item = (&'a String, &'a UserRule)> {
    let groups = rules.range::<str, _>((Bound::Included("@"), Bound::Excluded("A")));
    groups.filter(move |(_, rule)| rule.members.contains(user))
}

/// A value from the rule of a user, or else from that of a group, or else from that for all.
pub(crate) fn value_for<T>(
    rules: &UserRules,
    user: &str,
    value: impl Fn(&UserRule) -> Option<T>,
) -> Option<T> {
    let groups = groups_of(rules, user).map(|(_, rule)| rule);
    rules.get(user).into_iter().chain(groups).chain(rules.get(ALL_USERS)).find_map(value)
}

/// The longest time limit that the jobs of a user may have.
pub(crate) fn max_time_secs(rules: &UserRules, user: &str) -> Option<u64> {
    value_for(rules, user, |rule| rule.max_time_secs).filter(|secs| *secs > 0)
}

/// All bookings, each with its user or group.
pub(crate) fn bookings(rules: &UserRules) -> impl Iterator<Item = (&str, &Booking)> {
    rules.iter().flat_map(|(name, rule)| rule.bookings.iter().map(|it| (name.as_str(), it)))
}

/// Whether a name is that of a user, or of one of the user's groups.
pub(crate) fn includes(rules: &UserRules, name: &str, user: &str) -> bool {
    match name.starts_with('@') {
        true => rules.get(name).is_some_and(|rule| rule.members.contains(user)),
        false => name == user,
    }
}
