//! A ticket: a token and the addresses of members, as one string to paste.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::token::Token;
use crate::model::cbor;
use crate::model::id::MeshId;

/// Every ticket begins with the program's name and the version of the format.
const PREFIX: &str = "gpuvine1";

/// Longest text of a ticket, in characters.
pub const TICKET_TEXT_MAX: usize = 12 * 1024;

/// Most addresses in a ticket, and length of its checksum in bytes.
const ADDRESSES_MAX: usize = 32;
const CHECKSUM: usize = 4;

/// Most places in a text at which a ticket is searched.
const BEGINNINGS_MAX: usize = 8;

/// An invitation into a mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The mesh.
    pub mesh: MeshId,
    /// The token, not bound to a node yet.
    pub token: Token,
    /// Multiaddresses of members.
    pub addresses: Vec<String>,
}

/// Why a text is not a usable ticket.
#[derive(Debug, thiserror::Error)]
pub enum TicketError {
    /// The text is not a ticket.
    #[error("this is not a ticket (a ticket begins with {PREFIX})")]
    NotATicket,
    /// Characters are missing or wrong.
    #[error("the ticket is cut off or mistyped: paste all of it")]
    Damaged,
    /// The checksum is correct but the content is unknown: another version wrote it.
    #[error("the ticket was made by another version of gpuvine")]
    Unknown(#[from] cbor::Error),
    /// The ticket is longer than any that this program makes.
    #[error("the ticket is too long")]
    TooLong,
}

impl Ticket {
    /// Finds a ticket in other text, such as a mail that has wrapped and quoted it. The checksum
    /// tells where it ends.
    pub(crate) fn find_in(text: &str) -> Result<Self, TicketError> {
        let is_part = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        let mut joined = String::new();
        let mut word_ends = Vec::new();
        for word in text.split(|c| !is_part(c)).filter(|word| !word.is_empty()) {
            joined.push_str(word);
            word_ends.push(joined.len());
        }
        let mut error = TicketError::NotATicket;
        for (start, _) in joined.match_indices(PREFIX).take(BEGINNINGS_MAX) {
            error = TicketError::Damaged;
            let is_near =
                |end: &&usize| (start + PREFIX.len()..=start + TICKET_TEXT_MAX).contains(end);
            for end in word_ends.iter().filter(is_near) {
                match joined[start..*end].parse() {
                    Err(TicketError::Damaged) => {}
                    found => return found,
                }
            }
        }
        Err(error)
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = cbor::encode(self);
        let checksum = Sha256::digest(&bytes);
        bytes.extend_from_slice(&checksum[..CHECKSUM]);
        write!(f, "{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }
}

impl FromStr for Ticket {
    type Err = TicketError;

    fn from_str(text: &str) -> Result<Self, TicketError> {
        let text = text.trim();
        if text.len() > TICKET_TEXT_MAX {
            return Err(TicketError::TooLong);
        }
        let body = text.strip_prefix(PREFIX).ok_or(TicketError::NotATicket)?;
        let bytes = BASE64URL_NOPAD.decode(body.as_bytes()).map_err(|_| TicketError::Damaged)?;
        let (bytes, checksum) = bytes.split_last_chunk::<CHECKSUM>().ok_or(TicketError::Damaged)?;
        if Sha256::digest(bytes)[..CHECKSUM] != checksum[..] {
            return Err(TicketError::Damaged);
        }
        let ticket: Self = cbor::decode(bytes)?;
        if ticket.addresses.len() > ADDRESSES_MAX {
            return Err(TicketError::TooLong);
        }
        Ok(ticket)
    }
}
