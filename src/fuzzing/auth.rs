//! What strangers send or users paste: the words of a handshake, tickets, and the tokens in both.

use std::sync::LazyLock;

use biscuit_auth::builder::{BiscuitBuilder, Term, fact, int, string};
use biscuit_auth::macros::block;
use biscuit_auth::{Algorithm, KeyPair, PrivateKey};
use data_encoding::BASE64URL_NOPAD;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{KEYS, encoded, example, key};
use crate::auth::{
    Credential, Grantee, Membership, MeshKey, Roles, Ticket, Tickets, Token, verify,
};
use crate::model::cbor;
use crate::model::time::WallTime;

const NOW: WallTime = WallTime(1_000_000);

/// The mesh's key is one of the mutator's, so that it can sign expulsions.
fn mesh_key() -> MeshKey {
    MeshKey::from_seed([KEYS; 32])
}

fn token(expires: Option<WallTime>) -> Token {
    let grantee = Grantee { roles: Roles::ALL, user: Some("ada".into()), expires, uses: 3 };
    mesh_key().mint(&grantee).unwrap()
}

/// Node 1 has founded the mesh. The others have a ticket, and are not endorsed yet.
fn membership(number: u8) -> Membership {
    let mesh = mesh_key().mesh();
    let token = token((number > 1).then_some(WallTime(2 * NOW.0)));
    let token = token.bind(mesh, key(number).id()).unwrap();
    let credential = Credential { token, endorsed: None };
    let mut membership = Membership::new(mesh, key(number), credential, Tickets::default());
    let presence = example(&json!({"instance": 7, "age_ms": 1_000, "met": 8}));
    membership.set_presence(key(number).sign(presence));
    membership
}

static MEMBERS: LazyLock<[Membership; 3]> = LazyLock::new(|| [1, 2, 3].map(membership));

/// A word, and the number of the node that sends it.
#[derive(Debug, Serialize, Deserialize)]
enum Word {
    /// The answer to node 2.
    Answer(u8, ByteBuf),
    /// The first word to the founder.
    Hello(u8, ByteBuf),
    /// The proof in a report.
    Proof(u8, ByteBuf),
}

pub(super) fn handshake(input: &[u8]) -> bool {
    let Ok(word) = cbor::decode(input) else { return false };
    let [founder, joiner, _] = &*MEMBERS;
    let (from, member) = match word {
        Word::Answer(from, word) => {
            (from, joiner.clone().accept(key(from).id(), &word, NOW).map(|(member, _)| member))
        }
        Word::Hello(from, word) => {
            (from, founder.clone().welcome(key(from).id(), &word, NOW).map(|(member, _)| member))
        }
        Word::Proof(from, word) => (from, founder.clone().verify(key(from).id(), &word, NOW)),
    };
    let Ok(member) = member else { return false };
    // The mutator cannot sign tokens, and only three nodes have one.
    assert_eq!(member.node, key(from).id());
    assert!((1..=3).any(|number| key(number).id() == member.node), "{member:?} was admitted");
    true
}

pub(super) fn handshake_seeds() -> Vec<Vec<u8>> {
    let [mut founder, mut second, mut third] = MEMBERS.clone();
    let mut words = vec![Word::Hello(2, second.hello().into())];
    founder.expel(vec![mesh_key().expel(key(0).id())], true);
    let (_, answer) = founder.welcome(key(2).id(), &second.hello(), NOW).unwrap();
    second.accept(key(1).id(), &answer, NOW).unwrap();
    words.push(Word::Answer(1, answer.into()));
    // The third node gets a chain of two endorsements.
    let (_, answer) = second.welcome(key(3).id(), &third.hello(), NOW).unwrap();
    third.accept(key(2).id(), &answer, NOW).unwrap();
    words.push(Word::Hello(3, third.hello().into()));
    words.push(Word::Proof(2, second.proof().into()));
    words.iter().map(cbor::encode).collect()
}

#[derive(Debug, Serialize, Deserialize)]
enum Pasted {
    /// The bytes of a ticket, which get their checksum.
    Bytes(ByteBuf),
    Text(String),
    /// A token that gets valid signatures: the facts of its issuer, and the block of its bearer.
    Token {
        issued: Vec<Fact>,
        peer: String,
        appended: Vec<Fact>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Number(String, i64),
    Text(String, String),
}

impl Fact {
    fn built(&self) -> biscuit_auth::builder::Fact {
        let (name, term): (_, Term) = match self {
            Self::Number(name, number) => (name, int(*number)),
            Self::Text(name, text) => (name, string(text)),
        };
        fact(name, &[term])
    }
}

fn signed_token(issued: &[Fact], peer: String, appended: &[Fact]) -> Option<Token> {
    let root = KeyPair::from(&PrivateKey::from_bytes(&[KEYS; 32], Algorithm::Ed25519).unwrap());
    let first = issued.iter().try_fold(BiscuitBuilder::new(), |all, it| all.fact(it.built()));
    let binding = block!("check if peer({peer});");
    let second = appended.iter().try_fold(binding, |all, it| all.fact(it.built()));
    let biscuit = first.ok()?.build(&root).ok()?.append(second.ok()?).ok()?;
    cbor::decode(&encoded(&ByteBuf::from(biscuit.to_vec().ok()?))).ok()
}

/// The token that the node with key 2 presents after it has read the input.
fn bound_token(pasted: Pasted) -> Option<Token> {
    let ticket = match pasted {
        Pasted::Bytes(bytes) => {
            let summed = [&bytes, &Sha256::digest(&bytes)[..4]].concat();
            format!("gpuvine1{}", BASE64URL_NOPAD.encode(&summed)).parse().ok()?
        }
        Pasted::Text(text) => Ticket::find_in(&text).ok()?,
        Pasted::Token { issued, peer, appended } => return signed_token(&issued, peer, &appended),
    };
    ticket.token.bind(ticket.mesh, key(2).id()).ok()
}

pub(super) fn ticket(input: &[u8]) -> bool {
    let Some(token) = cbor::decode(input).ok().and_then(bound_token) else { return false };
    verify(&Credential { token, endorsed: None }, mesh_key().mesh(), key(2).id(), NOW).is_ok()
}

pub(super) fn ticket_seeds() -> Vec<Vec<u8>> {
    let mesh = mesh_key().mesh();
    let addresses = vec!["/ip4/127.0.0.1/tcp/47600".into()];
    let ticket = Ticket { mesh, token: token(Some(WallTime(2 * NOW.0))), addresses };
    let mut mail = format!("> gpuvine up --join {ticket}\n> Ada");
    mail.insert_str(72, "\n> ");
    let text = |name: &str, text: &str| Fact::Text(name.into(), text.into());
    let issued = vec![
        text("mesh", &mesh.to_string()),
        text("role", "node"),
        text("user", "ada"),
        Fact::Number("uses".into(), 3),
        Fact::Number("expires".into(), 2_000),
    ];
    let pasted = [
        Pasted::Bytes(encoded(&ticket)),
        Pasted::Text(mail),
        Pasted::Token { issued, peer: key(2).id().to_string(), appended: Vec::new() },
    ];
    pasted.iter().map(cbor::encode).collect()
}
