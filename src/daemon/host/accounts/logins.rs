//! With `owner_accounts`, a job is like a login: its user has to be proven, and the account open.

use anyhow::{Result, bail};
use nix::unistd::User;

use crate::clock;
use crate::config::Extra;
use crate::model::grant::Refusal;
use crate::model::id::NodeId;

#[derive(Clone, Debug)]
pub(super) struct Logins {
    /// The ids of the nodes whose accounts count here, or `*`.
    trusted: Vec<String>,
    allows_closed: bool,
}

impl Logins {
    pub(super) fn new(extra: &Extra, me: NodeId) -> Result<Self> {
        let mut trusted = extra.trust_accounts_of.clone();
        if let Some(wrong) = trusted.iter().find(|it| *it != "*" && it.parse::<NodeId>().is_err()) {
            bail!("trust_accounts_of: `{wrong}` is not `*` or an id from `gpuvine nodes --json`");
        }
        trusted.push(me.to_string());
        Ok(Self { trusted, allows_closed: extra.closed_accounts })
    }

    /// `user` is who the owner is proven to be: a user of the mesh, or `ACCOUNT@NODE`.
    pub(super) fn check_name(&self, owner: &str, user: &str) -> Result<(), Refusal> {
        let is_trusted = |node: &String| node == "*" || user == format!("{owner}@{node}");
        if user == owner || self.trusted.iter().any(is_trusted) {
            return Ok(());
        }
        Err(refusal(format!(
            "{owner} is an account of another machine: invite that with --user, or name it in the \
             node's setting trust_accounts_of"
        )))
    }

    /// Blocks.
    pub(super) fn check_open(&self, user: &User) -> Result<(), Refusal> {
        let has_no_shell = user.shell.ends_with("nologin") || user.shell.ends_with("false");
        let shadow = std::fs::read_to_string("/etc/shadow").unwrap_or_default();
        let today = clock::wall().secs() / 86_400;
        if self.allows_closed || !has_no_shell && !has_expired(&shadow, &user.name, today) {
            return Ok(());
        }
        let name = &user.name;
        Err(refusal(format!(
            "the account {name} is closed there; closed_accounts = true allows it"
        )))
    }
}

/// The eighth field of shadow(5) is the day on which an account expires.
fn has_expired(shadow: &str, name: &str, today: u64) -> bool {
    let fields = shadow.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    fields.and_then(|it| it.split(':').nth(6)?.parse().ok()).is_some_and(|day: u64| day <= today)
}

fn refusal(why: String) -> Refusal {
    Refusal::CannotStart { why, elsewhere: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_closed_from_the_day_of_its_expiry() {
        let shadow = "adam:x:1:0:9:7::5:\nada:x:1:0:9:7::20000:\nbob:!:1:0:9:7:::\n";
        let cases = [("ada", 19_999), ("ada", 20_000), ("bob", 20_000)];
        assert_eq!(cases.map(|(name, day)| has_expired(shadow, name, day)), [false, true, false]);
    }
}
