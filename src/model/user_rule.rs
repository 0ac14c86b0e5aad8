//! What the admins of a mesh have set for a user.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The rules by user. [`ALL_USERS`](super::report::ALL_USERS) gives the values that the rule of a
/// user leaves open.
pub type UserRules = BTreeMap<String, UserRule>;

/// The limit and the priority of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UserRule {
    /// Most GPUs that the user may have at once; `u32::MAX` for any number. With `None`, the
    /// founder's `gpus_per_user` applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// Waiting jobs of users with a higher priority start first. The default is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
}
