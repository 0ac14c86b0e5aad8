//! A capability token: its bearer's rights and, once bound, its bearer's node id.
//!
//! A token of the mesh key is one Biscuit. An admin's is a zero byte, with which no Biscuit begins,
//! and a chain of Biscuits, each after its length in two bytes. The mesh key has signed the first,
//! and each of the others is signed by the node that the one before is bound to.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use biscuit_auth::builder::AuthorizerBuilder;
use biscuit_auth::macros::{authorizer, block};
use biscuit_auth::{Algorithm, AuthorizerLimits, Biscuit, PublicKey};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::digest::Digest;
use super::lineage::{Lineage, Link, TicketId};
use super::roles::Roles;
use crate::model::id::{MeshId, NodeId};
use crate::model::report::clip;
use crate::model::temporary::{self, TemporaryRole};
use crate::model::time::{Duration, WallTime};

/// Most machines that one ticket may allow.
pub const TICKET_USES_MAX: u32 = 1_000;

/// Largest token, in bytes.
const TOKEN_BYTES_MAX: usize = 4 * 1024;

/// Most admins between the mesh key and a ticket. Each adds about 500 bytes to a token.
const ISSUERS_MAX: usize = 6;

/// The first byte of a token that an admin has signed.
const CHAIN: u8 = 0;

/// A token: the bytes of a Biscuit, or of a chain of them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Token(#[serde(with = "serde_bytes")] Vec<u8>);

/// Why a token is not valid, regardless of the node that presents it.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// It is not a Biscuit signed by this mesh, or it was modified.
    #[error("the token is not valid for this mesh, or it was modified")]
    Biscuit(#[from] biscuit_auth::error::Token),
    /// Its signer may not issue it.
    #[error("the token was signed by a node that is no admin, or gives more than that node has")]
    Issuer,
    /// It comes from the mesh key through too many admins.
    #[error(
        "a ticket can come from the mesh key through at most {ISSUERS_MAX} admins: invite on a machine that joined earlier"
    )]
    TooDeep,
    /// It carries blocks that this program never writes.
    #[error("the token has restrictions that this version does not know")]
    Foreign,
    /// Its key or text is malformed.
    #[error("the token is malformed")]
    Format(#[from] biscuit_auth::error::Format),
    /// It is larger than any token that this program makes.
    #[error("the token has {0} bytes, more than the {TOKEN_BYTES_MAX} allowed")]
    TooLarge(usize),
}

/// The contents of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) roles: Roles,
    pub(super) user: Option<String>,
    /// Set only if it has no other role.
    pub(super) temporary: Option<TemporaryRole>,
    pub(super) expires: Option<WallTime>,
    /// The node it is bound to.
    pub(super) bound_to: Option<NodeId>,
    /// The ticket it was bound from.
    pub(super) ticket: TicketId,
    /// How many machines may use that ticket.
    pub(super) limit: u32,
    /// See [`Link::after`].
    after: Vec<Digest>,
    /// See [`Lineage::issuers`].
    issuers: Vec<Link>,
}

/// A token whose signatures are right, with its last Biscuit.
struct Verified {
    mesh: MeshId,
    token: Token,
    claims: Claims,
    last: Biscuit,
}

/// The tokens that were used last. Each credential has those of its endorsers, and comes in a
/// handshake and in a report. No result depends on what is here.
static VERIFIED: Mutex<VecDeque<Arc<Verified>>> = Mutex::new(VecDeque::new());
const VERIFIED_MAX: usize = 64;

impl Claims {
    fn link(&self, node: NodeId) -> Link {
        let Self { ticket, limit, .. } = *self;
        Link { node, ticket, limit, user: self.user.clone(), after: self.after.clone() }
    }

    /// The membership of the node that it is bound to.
    pub(super) fn lineage(&self, node: NodeId) -> Lineage {
        Lineage { issuers: self.issuers.clone(), member: self.link(node) }
    }
}

impl Token {
    /// A token that the mesh key has signed, or the admin with the token `issuer`.
    pub(super) fn new(issuer: Option<&Self>, biscuit: &Biscuit) -> Result<Self, TokenError> {
        Self::chain(&issuer.map_or(Ok(Vec::new()), Self::parts)?, biscuit)
    }

    fn chain(issuers: &[&[u8]], biscuit: &Biscuit) -> Result<Self, TokenError> {
        let own = biscuit.to_vec()?;
        if issuers.is_empty() {
            return Ok(Self(own));
        }
        let mut bytes = vec![CHAIN];
        for part in issuers.iter().chain([&own.as_slice()]) {
            let len = u16::try_from(part.len()).map_err(|_| TokenError::TooLarge(part.len()))?;
            bytes.extend(len.to_be_bytes());
            bytes.extend(*part);
        }
        Ok(Self(bytes))
    }

    /// Its Biscuits. There is at least one.
    fn parts(&self) -> Result<Vec<&[u8]>, TokenError> {
        let parts = match self.0.strip_prefix(&[CHAIN]) {
            Some(chain) => Self::split(chain)?,
            None => vec![&self.0[..]],
        };
        if self.0.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::TooLarge(self.0.len()));
        }
        Ok(parts)
    }

    fn split(mut rest: &[u8]) -> Result<Vec<&[u8]>, TokenError> {
        let mut parts = Vec::new();
        while !rest.is_empty() {
            if parts.len() > ISSUERS_MAX {
                return Err(TokenError::TooDeep);
            }
            let (len, after) = rest.split_first_chunk().ok_or(TokenError::Foreign)?;
            let part = after.split_at_checked(u16::from_be_bytes(*len).into());
            let (part, after) = part.ok_or(TokenError::Foreign)?;
            parts.push(part);
            rest = after;
        }
        if parts.len() < 2 { Err(TokenError::Foreign) } else { Ok(parts) }
    }

    /// Whether an admin has signed it. Earlier versions refuse such a token.
    pub(super) fn is_of_admin(&self) -> bool {
        self.0.first() == Some(&CHAIN)
    }

    /// The id of the ticket that it belongs to.
    ///
    /// # Errors
    /// If this is not a token of the mesh.
    pub(crate) fn ticket(&self, mesh: MeshId) -> Result<TicketId, TokenError> {
        Ok(self.claims(mesh)?.ticket)
    }

    /// Whether a node that joins with this token belongs to a named user.
    pub(crate) fn names_user(&self, mesh: MeshId) -> bool {
        self.claims(mesh).is_ok_and(|claims| claims.user.is_some())
    }

    /// Binds the token to a node, offline. This cannot be undone.
    ///
    /// # Errors
    /// If this is not a token of the mesh.
    pub fn bind(&self, mesh: MeshId, node: NodeId) -> Result<Self, TokenError> {
        let node = node.to_string();
        let biscuit = &self.verified(mesh)?.last;
        let mut issuers = self.parts()?;
        issuers.pop();
        Self::chain(&issuers, &biscuit.append(block!("check if peer({node});"))?)
    }

    /// The token's SHA-256; an endorsement is for exactly these bytes.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(&self.0).into()
    }

    /// Reads the token. Checks its signatures, but not its restrictions: see [`Self::permits`].
    pub(super) fn claims(&self, mesh: MeshId) -> Result<Claims, TokenError> {
        Ok(self.verified(mesh)?.claims.clone())
    }

    fn verified(&self, mesh: MeshId) -> Result<Arc<Verified>, TokenError> {
        let known = VERIFIED.lock().iter().find(|it| it.mesh == mesh && it.token == *self).cloned();
        let verified = known.map_or_else(|| self.verify(mesh).map(Arc::new), Ok)?;
        let mut latest = VERIFIED.lock();
        latest.retain(|it| !Arc::ptr_eq(it, &verified));
        latest.truncate(VERIFIED_MAX - 1);
        latest.push_front(Arc::clone(&verified));
        Ok(verified)
    }

    fn verify(&self, mesh: MeshId) -> Result<Verified, TokenError> {
        let parts = self.parts()?;
        let (first, rest) = parts.split_first().ok_or(TokenError::Foreign)?;
        let mut last = open(first, mesh.0)?;
        let claims = rest.iter().try_fold(read(&last)?, |issuer, part| {
            let node = issuer.bound_to.filter(|_| issuer.roles.admin).ok_or(TokenError::Issuer)?;
            last = open(part, node.0)?;
            let mut claims = read(&last)?;
            let needed =
                Roles { node: claims.roles.node || claims.temporary.is_some(), ..claims.roles };
            // A token without an expiry would make its bearer the founder.
            if !issuer.roles.includes(needed) || claims.expires.is_none() {
                return Err(TokenError::Issuer);
            }
            let link = issuer.link(node);
            claims.issuers = issuer.issuers;
            claims.issuers.push(link);
            Ok(claims)
        })?;
        Ok(Verified { mesh, token: self.clone(), claims, last })
    }

    /// Whether all restrictions of the token hold for this peer at this time.
    pub(super) fn permits(
        &self,
        mesh: MeshId,
        peer: NodeId,
        at: WallTime,
    ) -> Result<bool, TokenError> {
        let verified = self.verified(mesh)?;
        let (mesh, peer) = (mesh.to_string(), peer.to_string());
        let now = i64::try_from(at.secs()).unwrap_or(i64::MAX);
        let rules = authorizer!("now({now}); peer({peer}); allow if mesh({mesh});");
        Ok(limited(rules).build(&verified.last)?.authorize().is_ok())
    }
}

fn open(bytes: &[u8], signer: [u8; 32]) -> Result<Biscuit, TokenError> {
    Ok(Biscuit::from(bytes, PublicKey::from_bytes(&signer, Algorithm::Ed25519)?)?)
}

/// What one Biscuit says.
fn read(biscuit: &Biscuit) -> Result<Claims, TokenError> {
    let bound_to = match biscuit.block_count() {
        1 => None,
        2 => Some(binding(biscuit)?),
        _ => return Err(TokenError::Foreign),
    };
    let mut world = limited(authorizer!("allow if true;")).build(biscuit)?;
    let mut roles = Roles::default();
    let names: Vec<(String,)> = world.query("data($role) <- role($role)")?;
    let is_temporary = names == [(temporary::ROLE.to_owned(),)];
    let served: Vec<(String,)> = world.query("data($user) <- serves($user)")?;
    let served = served.into_iter().next().map(|(user,)| clip(&user));
    for (name,) in names {
        // Ignore roles of later versions.
        let _ = roles.add(&name);
    }
    let users: Vec<(String,)> = world.query("data($user) <- user($user)")?;
    let expiries: Vec<(i64,)> = world.query("data($at) <- expires($at)")?;
    let earliest = expiries.into_iter().map(|(at,)| at).min();
    let expires = earliest.map(|at| WallTime(u64::try_from(at).unwrap_or(0).saturating_mul(1_000)));
    let limits: Vec<(i64,)> = world.query("data($uses) <- uses($uses)")?;
    let least = limits.into_iter().map(|(uses,)| uses).min().unwrap_or(1);
    let after: Vec<(String,)> = world.query("data($act) <- after($act)")?;
    Ok(Claims {
        roles,
        user: users.into_iter().next().map(|(user,)| clip(&user)),
        temporary: is_temporary.then_some(TemporaryRole { user: served }),
        expires,
        bound_to,
        ticket: ticket(biscuit),
        limit: u32::try_from(least).unwrap_or(0).clamp(1, TICKET_USES_MAX),
        after: after.iter().filter_map(|(act,)| Digest::parse(act)).collect(),
        issuers: Vec::new(),
    })
}

/// The ticket a token was bound from. The signature of the first block identifies it, because it
/// also covers the next block's key, which is random for each ticket.
fn ticket(biscuit: &Biscuit) -> TicketId {
    let ids = biscuit.revocation_identifiers();
    TicketId(Sha256::digest(ids.first().map_or(&[][..], Vec::as_slice)).into())
}

/// The node id in the second block. Any other block is refused: an unknown one could contain a
/// restriction that this version would not enforce.
fn binding(biscuit: &Biscuit) -> Result<NodeId, TokenError> {
    if biscuit.block_external_key(1)?.is_some() {
        return Err(TokenError::Foreign);
    }
    let source = biscuit.print_block_source(1)?;
    source
        .trim()
        .strip_prefix("check if peer(\"")
        .and_then(|rest| rest.strip_suffix("\");"))
        .and_then(|node| node.parse().ok())
        .ok_or(TokenError::Foreign)
}

/// Limits the cost of evaluating a token, which may come from a stranger.
fn limited(builder: AuthorizerBuilder) -> AuthorizerBuilder {
    builder.set_limits(AuthorizerLimits {
        max_facts: 64,
        max_iterations: 16,
        max_steps: 100_000,
        // The other limits are reached sooner, unless this machine is very busy.
        max_time: Duration::from_secs(5),
    })
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({} bytes)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use biscuit_auth::builder::BlockBuilder;

    use super::*;
    use crate::auth::{Grantee, MeshKey};

    /// Anybody can append blocks to a token, offline.
    #[test]
    fn only_the_block_that_bind_writes_is_accepted() {
        let key = MeshKey::from_seed([1; 32]);
        let grantee = Grantee { roles: Roles::ALL, user: None, expires: None, uses: 1 };
        let unbound = key.mint(&grantee).unwrap().verify(key.mesh()).unwrap().last;
        let [one, two] = [1, 2].map(|number| format!("peer(\"{}\")", NodeId([number; 32])));
        for block in [
            String::new(),
            "check if true;".to_owned(),
            format!("role(\"admin\"); check if {one};"),
            format!("check if {one} or {two};"),
            format!("check if {one}; check if {two};"),
            format!("{two}; check if {one};"),
        ] {
            let forged = unbound.append(BlockBuilder::new().code(&block).unwrap()).unwrap();
            let claims = Token::new(None, &forged).unwrap().claims(key.mesh());
            assert!(matches!(claims, Err(TokenError::Foreign)), "{block}");
        }
    }
}
