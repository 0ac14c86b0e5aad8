//! Mesh membership: tickets, tokens and endorsements.
//!
//! A mesh is founded by a key pair; its id is the public key. [`MeshKey::mint`] makes a capability
//! token (a Biscuit, <https://www.biscuitsec.org>) with roles and an expiry. A [`Ticket`] is that
//! token plus addresses to dial, as one string to paste. The joining node appends a block that
//! binds the token to its own node id. This works offline and cannot be undone, because later
//! blocks can only restrict a Biscuit. The bound token is part of the [`Credential`] that the node
//! presents on every connection.
//!
//! A ticket expires soon, a membership does not. The first member that admits a node signs an
//! [`Endorsement`]: "this bound token was valid when I saw it". From then on the token is checked
//! against that time. Endorsers are endorsed themselves, in a chain that ends at the founder.
//!
//! A ticket is for one machine, unless it allows more. Every member remembers which machines used
//! which ticket and refuses any others; [`Tickets`] describes the limits of this.
//!
//! An admin signs tickets with the key of its node; they carry the tokens that lead back to the
//! mesh key. What admins do is a set of signed acts that every member stores (`acts.rs`). Acts can
//! end memberships (`bans.rs`). Earlier versions know only the mesh key's [`Expelled`].
//!
//! Nothing here reads a clock or a file: `now` is an argument. Only a Biscuit's ephemeral keys come
//! from the system's random generator.

mod act;
mod acts;
mod bans;
mod credential;
mod digest;
mod expulsion;
mod lineage;
mod membership;
mod mesh_key;
mod roles;
#[cfg(test)]
mod tests;
mod ticket;
mod tickets;
mod token;

#[cfg(all(feature = "daemon", any(test, fuzzing)))]
pub(crate) use self::act::Statement;
pub(crate) use self::act::{Act, ActError, Actor, Deed, Envelope};
pub(crate) use self::acts::{
    ACTS_MAX, Acts, Arrivals, Decisions, Page, Pull, RECEIVED_MAX, WITH_BANS_MAX,
};
pub(crate) use self::bans::Subject;
pub use self::credential::{
    AuthError, Credential, Endorsed, Endorsement, EndorsementInfo, Member, TicketUse, verify,
};
pub(crate) use self::digest::Digest;
#[cfg(all(feature = "daemon", any(test, fuzzing)))]
pub(crate) use self::expulsion::BesideAct;
pub use self::expulsion::{EXPELLED_MAX, Expelled, Expulsion};
pub use self::lineage::TicketId;
pub(crate) use self::membership::Known;
pub use self::membership::Membership;
pub(crate) use self::mesh_key::Signer;
pub use self::mesh_key::{Grantee, MeshKey};
pub use self::roles::{ParseRoleError, Roles};
pub use self::ticket::{TICKET_TEXT_MAX, Ticket, TicketError};
pub use self::tickets::{TicketChange, Tickets, Use, Used};
pub use self::token::{TICKET_USES_MAX, Token, TokenError};
