//! What a member presents, and how it is verified.

use serde::{Deserialize, Serialize};

use super::lineage::{Lineage, TicketId};
use super::roles::Roles;
use super::token::{Token, TokenError};
use crate::core::mesh::duplicate::Presence;
use crate::model::cbor;
use crate::model::compat::reasons::PeerRefusal;
use crate::model::id::{MeshId, NodeId};
use crate::model::signed::{Signable, Signed};
use crate::model::time::WallTime;

/// Longest chain of endorsers, ending at one whose token does not expire.
pub(super) const CHAIN_MAX: usize = 8;

/// A member's signed statement: "this bound token was valid when I saw it".
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endorsement {
    /// The mesh.
    pub mesh: MeshId,
    /// The node that the token is bound to.
    pub peer: NodeId,
    /// SHA-256 of the bound token.
    #[serde(with = "serde_bytes")]
    pub token: [u8; 32],
    /// When it was seen, by the endorser's clock.
    pub at: WallTime,
}

impl Signable for Endorsement {
    const CONTEXT: &'static [u8] = b"gpuvine/endorsement/1\0";
}

/// What a member presents on every connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Its bound token.
    pub token: Token,
    /// The endorsement and the endorser's own credential. `None` if the token does not expire, or
    /// no member has admitted the node yet.
    pub endorsed: Option<Endorsed>,
}

/// An endorsement with proof of who signed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endorsed {
    /// The signed statement.
    pub endorsement: Signed<Endorsement>,
    /// The endorser's credential.
    pub by: Box<Credential>,
}

/// A node whose credential was verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// What it may do.
    pub roles: Roles,
    /// The user who owns its jobs, if its token names one.
    pub user: Option<String>,
    /// The ticket it joined with; `None` for the founder.
    pub ticket: Option<TicketUse>,
    /// Identifies the start of its daemon, if it sent that on a connection.
    pub presence: Option<Signed<Presence>>,
}

/// The ticket behind a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TicketUse {
    /// The ticket's id.
    pub id: TicketId,
    /// How many machines may use it.
    pub limit: u32,
    /// When it expires.
    pub expires: WallTime,
    /// The endorsement, if it is by a member that may admit others.
    pub endorsed: Option<EndorsementInfo>,
}

/// An endorsement that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndorsementInfo {
    /// When the ticket was seen valid; never earlier than the endorser's own membership.
    pub at: WallTime,
    /// Whether the founder signed it, the only member without a ticket.
    pub by_founder: bool,
}

/// Why a peer is refused. Both sides log the message.
#[derive(Debug, thiserror::Error)]
pub enum AuthError {
    /// The token is bound to another node: somebody copied it.
    #[error("its ticket belongs to node {bound_to}, not to {peer}: each node needs its own ticket")]
    BoundToOther {
        /// The node the token belongs to.
        bound_to: NodeId,
        /// The node that presented it.
        peer: NodeId,
    },
    /// The chain of endorsers is too long.
    #[error("its chain of endorsements is longer than {CHAIN_MAX}: join again with a new ticket")]
    ChainTooLong,
    /// The endorser is not a member itself.
    #[error("the node that admitted it is not a member")]
    Endorser(#[source] Box<Self>),
    /// Its ticket has expired, and only an expelled machine says that it was used in time.
    #[error("the node that admitted it was expelled from the mesh: get a new ticket")]
    EndorserExpelled,
    /// The endorser has no role that allows it to admit others.
    #[error("the node that admitted it is not allowed to admit others")]
    EndorserRole,
    /// An admin has expelled it.
    #[error("{}", PeerRefusal::EXPELLED)]
    Expelled,
    /// The endorsement is for another token, node or mesh.
    #[error("its endorsement is for another ticket")]
    EndorsementOfOther,
    /// The ticket was not used in time.
    #[error(
        "its ticket expired at {expired} and the clock here says {now}: get a new ticket, or correct the clock"
    )]
    Expired {
        /// When it expired, UTC.
        expired: String,
        /// This machine's clock, UTC.
        now: String,
    },
    /// Its ticket comes from an admin that is no member any more, and was not used before that.
    #[error("its ticket comes from an admin that was expelled from the mesh: get a new ticket")]
    IssuerExpelled,
    /// No act says that an admin has made its ticket.
    #[error("no admin is known to have made its ticket: try again, or get a new ticket")]
    NotOnRecord,
    /// An admin has removed the user that its membership names.
    #[error("its user {0} was removed, so {expelled}", expelled = Self::Expelled)]
    Removed(String),
    /// An admin has revoked its ticket.
    #[error("its ticket was revoked: get a new one")]
    Revoked,
    /// The message cannot be decoded.
    #[error("its credential cannot be read")]
    Malformed(#[from] cbor::Error),
    /// The token was never bound to a node.
    #[error("its ticket is not bound to a node")]
    NotBound,
    /// It belongs to another mesh.
    #[error("it belongs to mesh {theirs}, this is mesh {ours}")]
    OtherMesh {
        /// The mesh the peer named.
        theirs: MeshId,
        /// This node's mesh.
        ours: MeshId,
    },
    /// A restriction of the token does not hold.
    #[error("its ticket does not allow it to join")]
    Restricted,
    /// Another machine used the ticket first.
    #[error("its ticket was already used by node {}: get a new one with `gpuvine invite`", by.short())]
    TicketUsed {
        /// That machine.
        by: NodeId,
    },
    /// The ticket was used by as many machines as it allows.
    #[error("its ticket was already used by all {limit} machines it allows: get a new one")]
    TicketUsedUp {
        /// How many machines it allows.
        limit: u32,
    },
    /// The token is not valid for this mesh.
    #[error("its ticket is not valid")]
    Token(#[from] TokenError),
}

impl AuthError {
    /// Whether a refusal follows from acts of admins. An honest node may not know them yet, or may
    /// be the only one that does.
    pub(crate) fn follows_from_acts(&self) -> bool {
        matches!(
            self,
            Self::Expelled
                | Self::EndorserExpelled
                | Self::IssuerExpelled
                | Self::NotOnRecord
                | Self::Removed(_)
                | Self::Revoked
        )
    }
}

/// Verifies what a peer presents.
///
/// # Errors
/// If the peer is not a member of the mesh. The error's text is meant for the peer, too.
pub fn verify(
    credential: &Credential,
    mesh: MeshId,
    peer: NodeId,
    now: WallTime,
) -> Result<Member, AuthError> {
    Ok(verify_with_lineages(credential, mesh, peer, now)?.0)
}

/// Like [`verify`]. Also returns where the membership comes from, and those of its endorsers.
pub(super) fn verify_with_lineages(
    credential: &Credential,
    mesh: MeshId,
    peer: NodeId,
    now: WallTime,
) -> Result<(Member, Lineage, Vec<Lineage>), AuthError> {
    let mut endorsers = Vec::new();
    let (member, lineage) = verify_chain(credential, mesh, peer, now, CHAIN_MAX, &mut endorsers)?;
    Ok((member, lineage, endorsers))
}

fn verify_chain(
    credential: &Credential,
    mesh: MeshId,
    peer: NodeId,
    now: WallTime,
    chain_left: usize,
    endorsers: &mut Vec<Lineage>,
) -> Result<(Member, Lineage), AuthError> {
    let claims = credential.token.claims(mesh)?;
    match claims.bound_to {
        None => return Err(AuthError::NotBound),
        Some(bound_to) if bound_to != peer => {
            return Err(AuthError::BoundToOther { bound_to, peer });
        }
        Some(_) => {}
    }
    // Check the token against the time it was endorsed, or now.
    let endorsed = match (&credential.endorsed, claims.expires) {
        (Some(endorsed), Some(_)) => {
            endorsement(endorsed, credential, mesh, peer, now, chain_left, endorsers)?
        }
        _ => None,
    };
    let at = endorsed.map_or(now, |info| info.at);
    if let Some(expired) = claims.expires.filter(|expires| *expires <= at) {
        return Err(AuthError::Expired { expired: expired.to_string(), now: now.to_string() });
    }
    if !credential.token.permits(mesh, peer, at)? {
        return Err(AuthError::Restricted);
    }
    let (id, limit) = (claims.ticket, claims.limit);
    let ticket = claims.expires.map(|expires| TicketUse { id, limit, expires, endorsed });
    let lineage = claims.lineage(peer);
    Ok((
        Member { node: peer, roles: claims.roles, user: claims.user, ticket, presence: None },
        lineage,
    ))
}

/// When a token was valid, according to a member that may admit others.
///
/// An endorser counts only if it is endorsed itself, and so on up to the founder. Otherwise anybody
/// with one ticket could make any number of node ids that admit each other. Such an endorsement is
/// ignored instead of refused, because earlier versions gave them to new nodes.
fn endorsement(
    endorsed: &Endorsed,
    credential: &Credential,
    mesh: MeshId,
    peer: NodeId,
    now: WallTime,
    chain_left: usize,
    endorsers: &mut Vec<Lineage>,
) -> Result<Option<EndorsementInfo>, AuthError> {
    let said = endorsed.endorsement.value();
    if said.mesh != mesh || said.peer != peer || said.token != credential.token.hash() {
        return Err(AuthError::EndorsementOfOther);
    }
    let left = chain_left.checked_sub(1).ok_or(AuthError::ChainTooLong)?;
    let by = endorsed.endorsement.signer();
    let (endorser, lineage) = match verify_chain(&endorsed.by, mesh, by, now, left, endorsers) {
        Err(AuthError::ChainTooLong) => return Err(AuthError::ChainTooLong),
        Err(AuthError::Expired { .. }) => return Ok(None),
        other => other.map_err(|why| AuthError::Endorser(Box::new(why)))?,
    };
    endorsers.push(lineage);
    if !endorser.roles.node && !endorser.roles.admin {
        return Err(AuthError::EndorserRole);
    }
    Ok(match endorser.ticket {
        None => Some(EndorsementInfo { at: said.at, by_founder: true }),
        Some(ticket) => ticket
            .endorsed
            .map(|info| EndorsementInfo { at: said.at.max(info.at), by_founder: false }),
    })
}

impl Credential {
    /// Whether earlier versions can verify it: the mesh key has signed all of its tokens.
    pub(super) fn is_of_mesh_key(&self) -> bool {
        !self.token.is_of_admin() && self.endorsed.as_ref().is_none_or(|it| it.by.is_of_mesh_key())
    }

    /// Length of the chain of endorsers.
    pub fn chain(&self) -> usize {
        self.endorsed.as_ref().map_or(0, |endorsed| 1 + endorsed.by.chain())
    }

    /// Whether an endorsement with a chain of this length is an improvement: there is none that
    /// counts yet, or the present chain is longer.
    pub(super) fn improves(&self, ticket: &TicketUse, chain: usize) -> bool {
        chain <= CHAIN_MAX && (ticket.endorsed.is_none() || chain < self.chain())
    }
}
