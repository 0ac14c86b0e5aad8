//! The keys that create tokens and sign acts: the founder's, and those of admins.

use std::fmt;

use biscuit_auth::macros::biscuit;
use biscuit_auth::{Algorithm, PrivateKey};
use zeroize::Zeroizing;

use super::act::{ActError, Actor, Deed, Envelope};
use super::acts::Page;
use super::credential::Credential;
use super::digest::Digest;
use super::expulsion::{self, Expulsion};
use super::roles::Roles;
use super::token::{Token, TokenError};
use crate::model::id::{MeshId, NodeId};
use crate::model::signed::{Key, Signed};
use crate::model::temporary::{self, TemporaryRole};
use crate::model::time::WallTime;

/// The secret key of a mesh.
#[derive(Clone)]
pub struct MeshKey(Zeroizing<[u8; 32]>);

/// What a token grants, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grantee {
    /// What its bearer may do.
    pub roles: Roles,
    /// The user who owns the bearer's jobs, if the token names one.
    pub user: Option<String>,
    /// Until when new nodes can join with the token; `None`: no limit.
    pub expires: Option<WallTime>,
    /// How many machines may join with it.
    pub uses: u32,
}

impl MeshKey {
    /// Creates the key from its secret bytes.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(Zeroizing::new(seed))
    }

    /// The id of this key's mesh.
    pub fn mesh(&self) -> MeshId {
        MeshId(Key::from_seed(&self.0).id().0)
    }

    /// States that a machine is no member any more.
    pub fn expel(&self, node: NodeId) -> Signed<Expulsion> {
        Key::from_seed(&self.0).sign(Expulsion { node })
    }

    /// Makes a token that is not bound to a node yet.
    ///
    /// # Errors
    /// If the Biscuit cannot be built. No user input causes this.
    pub fn mint(&self, grantee: &Grantee) -> Result<Token, TokenError> {
        Signer::of_mesh(self).mint(grantee, &[])
    }
}

/// Signs tickets and acts: with the mesh key, or with the key of an admin's node.
pub(crate) struct Signer {
    mesh: MeshId,
    seed: Zeroizing<[u8; 32]>,
    /// The admin's credential; `None` for the mesh key.
    credential: Option<Credential>,
}

impl Signer {
    pub(crate) fn of_mesh(key: &MeshKey) -> Self {
        Self { mesh: key.mesh(), seed: key.0.clone(), credential: None }
    }

    pub(crate) fn of_admin(mesh: MeshId, seed: [u8; 32], credential: Credential) -> Self {
        Self { mesh, seed: Zeroizing::new(seed), credential: Some(credential) }
    }

    /// Whether this is the mesh key, whose tickets earlier versions accept.
    pub(crate) fn is_of_mesh(&self) -> bool {
        self.credential.is_none()
    }

    /// Signs an act, as a page of its own.
    pub(crate) fn act(&self, by: Actor, at: WallTime, deed: &Deed) -> Result<Page, ActError> {
        let key = Key::from_seed(&self.seed);
        let act = Envelope::sign(&key, self.credential.as_ref(), by, at, deed)?;
        Ok(Page { authors: self.credential.iter().cloned().collect(), acts: vec![act], next: None })
    }

    /// Repeats for earlier versions that an act has expelled a machine. Needs the mesh key.
    pub(crate) fn expulsion(&self, node: NodeId) -> Option<Signed<Expulsion>> {
        self.is_of_mesh().then(|| expulsion::beside_act(&Key::from_seed(&self.seed), node))?
    }

    /// Makes a token that is not bound to a node yet. The removals in `after` do not apply to it.
    pub(crate) fn mint(&self, grantee: &Grantee, after: &[Digest]) -> Result<Token, TokenError> {
        self.mint_with(grantee, None, after)
    }

    /// The same with a role that [`Grantee`] has no field for. Earlier versions ignore its facts,
    /// and see a member without any right.
    pub(crate) fn mint_with(
        &self,
        grantee: &Grantee,
        temporary: Option<&TemporaryRole>,
        after: &[Digest],
    ) -> Result<Token, TokenError> {
        let private = PrivateKey::from_bytes(&self.seed[..], Algorithm::Ed25519)?;
        let mesh = self.mesh.to_string();
        let mut builder = biscuit!("mesh({mesh});");
        for role in grantee.roles.names().chain(temporary.map(|_| temporary::ROLE)) {
            builder = builder.fact(biscuit_auth::macros::fact!("role({role})"))?;
        }
        if let Some(user) = grantee.user.clone() {
            builder = builder.fact(biscuit_auth::macros::fact!("user({user})"))?;
        }
        // With the fact `user`, the node could see and cancel all jobs of that user.
        if let Some(user) = temporary.and_then(|role| role.user.clone()) {
            builder = builder.fact(biscuit_auth::macros::fact!("serves({user})"))?;
        }
        // A token without `uses` is for one machine.
        if grantee.uses != 1 {
            let uses = i64::from(grantee.uses);
            builder = builder.fact(biscuit_auth::macros::fact!("uses({uses})"))?;
        }
        if let Some(expires) = grantee.expires {
            let seconds = i64::try_from(expires.secs()).unwrap_or(i64::MAX);
            builder = builder
                .fact(biscuit_auth::macros::fact!("expires({seconds})"))?
                .check(biscuit_auth::macros::check!("check if now($now), $now < {seconds}"))?;
        }
        for act in after.iter().map(Digest::to_string) {
            builder = builder.fact(biscuit_auth::macros::fact!("after({act})"))?;
        }
        let issuer = self.credential.as_ref().map(|credential| &credential.token);
        Token::new(issuer, &builder.build(&private)?)
    }
}

impl fmt::Debug for MeshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MeshKey({})", self.mesh())
    }
}
