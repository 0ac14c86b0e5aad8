//! The roles and users of the machines in a run with `--roles`.

use std::fmt;

use gpuvine::core::policy::Rights;
use rand::RngExt as _;
use rand::rngs::ChaCha12Rng;

use super::meshes::Mesh;

/// There are few users, so that some have several machines.
const USERS: u32 = 3;

/// What the ticket and the settings of a machine say.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) rights: Rights,
    pub(crate) user: Option<String>,
    /// Whether its `allow_users` names only its own user.
    pub(crate) is_personal: bool,
}

impl Member {
    /// Draws a member for each machine. The founder has all roles.
    pub(super) fn draw_all(gpus: &[usize], mesh: Option<Mesh>, mut rng: ChaCha12Rng) -> Vec<Self> {
        (0..gpus.len()).map(|at| Self::draw(at, gpus[at] > 0, mesh, &mut rng)).collect()
    }

    fn draw(machine: usize, has_gpus: bool, mesh: Option<Mesh>, rng: &mut ChaCha12Rng) -> Self {
        let (node, submit) = match (has_gpus, rng.random_range(0..20)) {
            // A mesh of a given kind needs all its servers.
            (true, 0..3) if mesh.is_none() => (false, true),
            (true, 3..10) | (false, 0) => (true, false),
            (false, 1) => (false, false),
            (false, 2..10) => (false, true),
            _ => (true, true),
        };
        // A ticket has at least one role.
        let admin = rng.random_bool(0.3) || !node && !submit;
        let invited = Rights { node, submit, admin, limit_users: false, ..Rights::ALL };
        let rights = if machine == 0 { Rights::ALL } else { invited };

        let has_user = rng.random_bool(if has_gpus { 0.5 } else { 0.9 });
        let user = has_user.then(|| format!("user{}", rng.random_range(0..USERS)));
        let is_personal = has_user && !has_gpus && rng.random_bool(0.7);
        Self { rights, user, is_personal }
    }

    /// The rights that the daemon of `peer` gives this member.
    pub(crate) fn rights_at(&self, peer: &Self) -> Rights {
        Rights { take_over: self.user.is_none() || self.user == peer.user, ..self.rights }
    }

    /// The value of the setting `allow_users`.
    pub(crate) fn allow_users(&self) -> Option<Vec<String>> {
        self.is_personal.then(|| self.user.iter().cloned().collect())
    }

    /// Whether its `allow_users` admits the jobs of `submitter`.
    pub(crate) fn allows(&self, submitter: &Self) -> bool {
        !self.is_personal || self.user == submitter.user
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rights { node, submit, admin, .. } = self.rights;
        let roles = [node.then_some("node"), submit.then_some("submit"), admin.then_some("admin")];
        let roles: Vec<&str> = roles.into_iter().flatten().collect();
        let user = self.user.as_deref().unwrap_or("none");
        write!(f, "roles={} user={user} personal={}", roles.join(","), self.is_personal)
    }
}
