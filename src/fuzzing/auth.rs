//! What strangers send or users paste: the words of a handshake, tickets, and the tokens in both.

use std::sync::{Arc, LazyLock};

use biscuit_auth::builder::{BiscuitBuilder, Term, fact, int, string};
use biscuit_auth::macros::block;
use biscuit_auth::{Algorithm, PrivateKey};
use data_encoding::BASE64URL_NOPAD;
use libp2p::core::muxing::SubstreamBox;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use super::streams::{Part, connection};
use super::{KEYS, block_on, encoded, example, key};
use crate::auth::{
    Actor, Acts, Arrivals, Credential, Deed, Digest, Grantee, Member, Membership, MeshKey, Roles,
    Signer, Ticket, TicketId, Tickets, Token, verify,
};
use crate::core::mesh::duplicate::{Duplicates, Instance, Presence, Verdict};
use crate::core::policy::Rights;
use crate::model::cbor;
use crate::model::id::NodeId;
use crate::model::signed::Signed;
use crate::model::time::{Instant, WallTime};
use crate::net::{Admission, Admitted, is_admitted_on};
use crate::wire::ADMIT;

pub(super) const NOW: WallTime = WallTime(1_000_000);
const EXPIRES: WallTime = WallTime(2 * NOW.0);

/// The mesh's key is one of the mutator's, so that it can sign expulsions.
pub(super) fn mesh_key() -> MeshKey {
    MeshKey::from_seed([KEYS; 32])
}

fn token(expires: Option<WallTime>) -> Token {
    let grantee = Grantee { roles: Roles::ALL, user: Some("ada".into()), expires, uses: 3 };
    mesh_key().mint(&grantee).unwrap()
}

/// Node 1 has founded the mesh. The others have a ticket, and are not endorsed yet.
fn membership(number: u8) -> Membership {
    joining(number, &token((number > 1).then_some(EXPIRES)))
}

fn joining(number: u8, token: &Token) -> Membership {
    let mesh = mesh_key().mesh();
    let token = token.bind(mesh, key(number).id()).unwrap();
    let credential = Credential { token, endorsed: None };
    let mut membership = Membership::new(mesh, key(number), credential, Tickets::default());
    let presence = example(&json!({"instance": 7, "age_ms": 1_000, "met": 8}));
    membership.set_presence(key(number).sign(presence));
    membership
}

static MEMBERS: LazyLock<[Membership; 3]> = LazyLock::new(|| [1, 2, 3].map(membership));

/// Nodes 1 to 3 after their admission. Node 3 has a ticket that node 2 has signed.
pub(super) static ADMINS: LazyLock<[Membership; 3]> = LazyLock::new(|| {
    let mesh = mesh_key().mesh();
    let [mut founder, mut second, _] = MEMBERS.clone();
    let admit = |founder: &mut Membership, number, member: &mut Membership| {
        let (_, answer) = founder.welcome(key(number).id(), &member.hello(), NOW).unwrap();
        member.accept(key(1).id(), &answer, NOW).unwrap();
    };
    admit(&mut founder, 2, &mut second);
    let admin = signer(2, &second);
    let token = token_of(&admin);
    // Nobody admits the first user of an admin's ticket without the act that has made it.
    let act = admin.act(actor(), NOW, &invitation(token.ticket(mesh).unwrap())).unwrap();
    let (mut acts, mut arrivals) = (Acts::new(), Arrivals::new(mesh));
    arrivals.receive(act, NOW).unwrap();
    acts.add(arrivals, usize::MAX).unwrap();
    founder.decide(acts.decisions());
    let mut third = joining(3, &token);
    admit(&mut founder, 3, &mut third);
    [founder, second, third]
});

pub(super) fn signer(number: u8, admin: &Membership) -> Signer {
    Signer::of_admin(mesh_key().mesh(), [number; 32], admin.credential().unwrap())
}

fn token_of(admin: &Signer) -> Token {
    let user = Some("bob".into());
    let grantee = Grantee { roles: Roles::ALL, user, expires: Some(EXPIRES), uses: 3 };
    admin.mint(&grantee, &[Digest::default()]).unwrap()
}

pub(super) fn actor() -> Actor {
    Actor { account: "ada".into(), node: "alpha".into() }
}

pub(super) fn invitation(ticket: TicketId) -> Deed {
    Deed::Invite {
        ticket,
        roles: Roles::ALL,
        user: Some("bob".into()),
        uses: 3,
        expires: EXPIRES,
        temporary: None,
    }
}

/// A node at its end of one connection.
struct Side(u8);

impl Side {
    fn membership(&self) -> Membership {
        MEMBERS[usize::from(self.0) - 1].clone()
    }
}

fn admitted(member: Member) -> Admitted {
    Admitted { rights: Rights::ALL, user: member.user, presence: member.presence }
}

impl Admission for Side {
    fn hello(&self) -> Vec<u8> {
        self.membership().hello()
    }

    fn welcome(&self, peer: NodeId, word: &[u8]) -> Result<(Admitted, Vec<u8>), String> {
        let (member, answer) =
            self.membership().welcome(peer, word, NOW).map_err(|error| error.to_string())?;
        Ok((admitted(member), answer))
    }

    fn accept(&self, peer: NodeId, word: &[u8]) -> Result<Admitted, String> {
        let accepted = self.membership().accept(peer, word, NOW);
        accepted.map(|(member, _)| admitted(member)).map_err(|error| error.to_string())
    }

    fn meet(&self, other: &Signed<Presence>) -> Verdict {
        Duplicates::new(key(self.0), Instance(8), Instant::ZERO).hear(other, Instant::ZERO)
    }
}

/// Whether the handshake ends as expected: at node 2 if that dials, otherwise at the founder.
fn connect(dials: bool, parts: &[Part], is_refusal: bool) -> bool {
    let (own, peer) = if dials { (2, 1) } else { (1, 2) };
    let stream = SubstreamBox::new(connection(parts).compat());
    block_on(is_admitted_on(stream, Arc::new(Side(own)), key(peer).id(), dials)) != is_refusal
}

/// A word, and the number of the node that sends it.
#[derive(Debug, Serialize, Deserialize)]
enum Word {
    /// The answer to node 2.
    Answer(u8, ByteBuf),
    /// All that the other side sends on a new connection between nodes 1 and 2.
    Connection { dials: bool, parts: Vec<Part>, is_refusal: bool },
    /// The first word to the founder.
    Hello(u8, ByteBuf),
    /// The proof in a report.
    Proof(u8, ByteBuf),
    /// The proof in a report from the disk.
    Remembered(u8, ByteBuf),
}

pub(super) fn handshake(input: &[u8]) -> bool {
    let Ok(word) = cbor::decode(input) else { return false };
    let [founder, joiner, _] = &*MEMBERS;
    let (from, member) = match word {
        Word::Answer(from, word) => {
            (from, joiner.clone().accept(key(from).id(), &word, NOW).map(|(member, _)| member))
        }
        Word::Connection { dials, parts, is_refusal } => return connect(dials, &parts, is_refusal),
        Word::Hello(from, word) => {
            (from, founder.clone().welcome(key(from).id(), &word, NOW).map(|(member, _)| member))
        }
        Word::Proof(from, word) => (from, founder.clone().verify(key(from).id(), &word, NOW)),
        Word::Remembered(from, word) => {
            let mut founder = founder.clone();
            founder.remember(key(from).id(), &word);
            return founder.members().next().is_some();
        }
    };
    let Ok(member) = member else { return false };
    // The mutator cannot sign tokens, and only three nodes have one.
    assert_eq!(member.node, key(from).id());
    assert!((1..=3).any(|number| key(number).id() == member.node), "{member:?} was admitted");
    true
}

/// Each verdict, to the side that dials and to the side that listens.
fn connections() -> Vec<Word> {
    let [mut founder, joiner, _] = MEMBERS.clone();
    let (_, answer) = founder.welcome(key(2).id(), &joiner.hello(), NOW).unwrap();
    let raw = |bytes: &[u8]| Part::Raw(bytes.to_vec().into());
    let frame = |bytes: &[u8]| Part::Frame(bytes.to_vec().into());
    let other = key(2).sign(Presence { instance: Instance(7), age_ms: 9_000, met: None });
    let verdicts = [
        vec![raw(&[1]), frame(&answer)],
        vec![raw(&[0]), frame(b"the ticket has expired")],
        vec![raw(&[2]), frame(b"/ip4/10.0.0.1/tcp/47600"), frame(&encoded(&other))],
    ];
    let hello = [raw(format!("{ADMIT}\n").as_bytes()), frame(&joiner.hello())];
    let mut words = Vec::new();
    for (index, parts) in verdicts.into_iter().enumerate() {
        let is_refusal = index > 0;
        let after_hello = [&hello[..], &parts].concat();
        words.push(Word::Connection { dials: false, parts: after_hello, is_refusal });
        words.push(Word::Connection { dials: true, parts, is_refusal });
    }
    words
}

pub(super) fn handshake_seeds() -> Vec<Vec<u8>> {
    let [mut founder, mut second, mut third] = MEMBERS.clone();
    let mut words = vec![Word::Hello(2, second.hello().into())];
    founder.expel(vec![mesh_key().expel(key(0).id())], true);
    let beside_act = Signer::of_mesh(&mesh_key()).expulsion(key(KEYS).id());
    founder.expel(beside_act.into_iter().collect(), true);
    let (_, answer) = founder.welcome(key(2).id(), &second.hello(), NOW).unwrap();
    second.accept(key(1).id(), &answer, NOW).unwrap();
    words.push(Word::Answer(1, answer.into()));
    // The third node gets a chain of two endorsements.
    let (_, answer) = second.welcome(key(3).id(), &third.hello(), NOW).unwrap();
    third.accept(key(2).id(), &answer, NOW).unwrap();
    words.push(Word::Hello(3, third.hello().into()));
    words.push(Word::Proof(2, second.proof().into()));
    words.push(Word::Hello(3, ADMINS[2].hello().into()));
    words.push(Word::Remembered(3, ADMINS[2].proof().into()));
    words.extend(connections());
    words.iter().map(cbor::encode).collect()
}

#[derive(Debug, Serialize, Deserialize)]
enum Pasted {
    /// The bytes of a ticket, which get their checksum.
    Bytes(ByteBuf),
    /// An admin's token that gets valid signatures: the facts of each Biscuit, and the number of
    /// the node that it is bound to and that signs the next.
    Chain(Vec<(Vec<Fact>, u8)>),
    Text(String),
    /// A token that gets valid signatures: the facts of its issuer, and the block of its bearer.
    Token {
        issued: Vec<Fact>,
        peer: String,
        appended: Vec<Fact>,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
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

fn biscuit(signer: u8, issued: &[Fact], peer: String, appended: &[Fact]) -> Option<Vec<u8>> {
    let root = PrivateKey::from_bytes(&[signer; 32], Algorithm::Ed25519).unwrap();
    let first = issued.iter().try_fold(BiscuitBuilder::new(), |all, it| all.fact(it.built()));
    let binding = block!("check if peer({peer});");
    let second = appended.iter().try_fold(binding, |all, it| all.fact(it.built()));
    first.ok()?.build(&root).ok()?.append(second.ok()?).ok()?.to_vec().ok()
}

fn chain(links: &[(Vec<Fact>, u8)]) -> Option<Vec<u8>> {
    let (mut bytes, mut signer) = (vec![0], KEYS);
    // More than a token may have. Each costs two signatures.
    for (issued, bearer) in links.iter().take(10) {
        let part = biscuit(signer, issued, key(*bearer).id().to_string(), &[])?;
        bytes.extend(u16::try_from(part.len()).ok()?.to_be_bytes());
        bytes.extend(part);
        signer = bearer % (KEYS + 1);
    }
    Some(bytes)
}

fn as_token(bytes: Vec<u8>) -> Option<Token> {
    cbor::decode(&encoded(&ByteBuf::from(bytes))).ok()
}

/// The token that the node with key 2 presents after it has read the input.
fn bound_token(pasted: Pasted) -> Option<Token> {
    let ticket = match pasted {
        Pasted::Bytes(bytes) => {
            let summed = [&bytes, &Sha256::digest(&bytes)[..4]].concat();
            format!("gpuvine1{}", BASE64URL_NOPAD.encode(&summed)).parse().ok()?
        }
        Pasted::Chain(links) => return as_token(chain(&links)?),
        Pasted::Text(text) => Ticket::find_in(&text).ok()?,
        Pasted::Token { issued, peer, appended } => {
            return as_token(biscuit(KEYS, &issued, peer, &appended)?);
        }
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
    let ticket = Ticket { mesh, token: token(Some(EXPIRES)), addresses };
    let of_admin = Ticket { token: token_of(&signer(3, &ADMINS[2])), ..ticket.clone() };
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
    let more = [text("role", "admin"), text("after", &Digest::default().to_string())];
    let for_admin = [&issued[..], &more].concat();
    let pasted = [
        Pasted::Bytes(encoded(&of_admin)),
        Pasted::Chain(vec![(for_admin.clone(), 1), (for_admin, 3), (issued.clone(), 2)]),
        Pasted::Bytes(encoded(&ticket)),
        Pasted::Text(mail),
        Pasted::Token { issued, peer: key(2).id().to_string(), appended: Vec::new() },
    ];
    pasted.iter().map(cbor::encode).collect()
}
