//! Roles of a member.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// What a member may do. Every member takes part in gossip and elections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    /// Offer GPUs and admit other nodes.
    pub node: bool,
    /// Submit jobs.
    pub submit: bool,
    /// Invite and expel, set limits, see and cancel all jobs, and drain all nodes.
    pub admin: bool,
}

/// A name that is not a role.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{0}` is not a role: use node, submit or admin, separated by commas")]
pub struct ParseRoleError(String);

impl Roles {
    /// All roles.
    pub const ALL: Self = Self { node: true, submit: true, admin: true };

    /// The names of the roles that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        [(self.node, "node"), (self.submit, "submit"), (self.admin, "admin")]
            .into_iter()
            .filter_map(|(given, name)| given.then_some(name))
    }

    /// Whether these roles include all of the others.
    pub(crate) fn includes(self, other: Self) -> bool {
        other.names().all(|name| self.names().any(|own| own == name))
    }

    /// Adds a role by name.
    ///
    /// # Errors
    /// If the name is not a role; it may belong to a later version.
    pub fn add(&mut self, name: &str) -> Result<(), ParseRoleError> {
        match name {
            "node" => self.node = true,
            "submit" => self.submit = true,
            "admin" => self.admin = true,
            other => return Err(ParseRoleError(other.to_owned())),
        }
        Ok(())
    }
}

impl FromStr for Roles {
    type Err = ParseRoleError;

    fn from_str(text: &str) -> Result<Self, ParseRoleError> {
        let mut roles = Self::default();
        for name in text.split(',') {
            roles.add(name.trim())?;
        }
        Ok(roles)
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().collect::<Vec<_>>().join(","))
    }
}
