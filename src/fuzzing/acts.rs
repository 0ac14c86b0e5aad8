//! The acts of admins: as other nodes send them and ask for them, and as the disk has them.

use std::sync::LazyLock;

use ciborium::cbor;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::auth::{ADMINS, NOW, actor, invitation, mesh_key, signer};
use super::folder::{self, Content, Files, Scratch};
use super::{encoded, key};
use crate::auth::{
    Act, Acts, Arrivals, Deed, Digest, Page, Pull, RECEIVED_MAX, Signer, Subject, TicketId,
};
use crate::daemon::describe_deed;
use crate::model::cbor;
use crate::model::time::WallTime;
use crate::model::user_rule::UserRule;
use crate::store::{ActFiles, StoredPage};

/// Each step checks signatures, so more of them would only make an input slow.
const STEPS_MAX: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
enum Step {
    /// Another node announces its digest.
    Digest(ByteBuf),
    /// The mesh key has expelled the nodes with these numbers, without an act.
    Expelled(Vec<u8>),
    /// The answers to one pull.
    Pages(Vec<ByteBuf>),
    /// Another node asks for acts.
    Pull(ByteBuf),
    /// The state folder at a start.
    Stored(Files),
}

/// Returns `None` if the bytes of the step are refused.
fn step(acts: &mut Acts, step: Step) -> Option<()> {
    let mut arrivals = Arrivals::new(mesh_key().mesh());
    match step {
        Step::Digest(bytes) => _ = cbor::decode::<Digest>(&bytes).ok()?,
        Step::Expelled(numbers) => {
            acts.set_expelled(numbers.into_iter().map(|number| key(number).id()).collect());
        }
        Step::Pages(pages) => {
            for page in pages {
                arrivals.receive(cbor::next_limited(&mut &page[..], 128).ok()?, NOW).ok()?;
            }
        }
        Step::Pull(bytes) => {
            let page = encoded(&acts.page(&cbor::decode::<Pull>(&bytes).ok()?));
            // A page that cannot be read would stop the exchange with this node for good.
            cbor::next_limited::<Page>(&mut &page[..], 128).unwrap();
        }
        Step::Stored(files) => restore(&files, &mut arrivals)?,
    }
    acts.add(arrivals, RECEIVED_MAX).ok().map(drop)
}

fn restore(files: &Files, arrivals: &mut Arrivals) -> Option<()> {
    let state = Scratch::new();
    folder::write(&state.path, files);
    let (files, pages) = ActFiles::open(&state.path).ok()?;
    for (arrived, page) in pages {
        arrivals.restore(page, arrived);
    }
    files.local().into_iter().try_for_each(|act| Act::open(act, NOW).ok().map(|act| list(&act)))
}

/// Makes the texts of `gpuvine audit`.
fn list(act: &Act) {
    describe_deed(&act.deed);
    let _ = format!("{} {:.3} {:.3}", act.id, act.at, act.arrived);
}

/// Uses the acts as the founder does: to admit a machine, and to make the next act.
fn enforce(acts: &Acts) {
    static PROOF: LazyLock<Vec<u8>> = LazyLock::new(|| ADMINS[2].proof());
    let mut founder = ADMINS[0].clone();
    founder.decide(acts.decisions());
    let _ = founder.verify(key(3).id(), &PROOF, NOW);
    founder.removals(Some("ada"));
    founder.ban(acts, Subject::Node(key(2).id()), WallTime(NOW.0 + 1));
    acts.time_for_rule("ada", NOW);
    acts.iter().for_each(|(act, _)| list(act));
}

pub(super) fn run(input: &[u8]) -> bool {
    let Ok(steps) = cbor::decode::<Vec<Step>>(input) else { return false };
    let mut acts = Acts::new();
    let mut is_accepted = true;
    for next in steps.into_iter().take(STEPS_MAX) {
        is_accepted &= step(&mut acts, next).is_some();
    }
    let has_acts = acts.iter().next().is_some();
    if has_acts {
        enforce(&acts);
    }
    is_accepted && has_acts
}

fn page(signer: &Signer, deed: &Deed) -> Page {
    signer.act(actor(), NOW, deed).unwrap()
}

/// One deed of each kind that ends no membership.
fn deeds(ticket: TicketId) -> [Deed; 6] {
    [
        invitation(ticket),
        Deed::Cancel { job: "3f9k00000000".into(), owner: "ada".into() },
        Deed::Drain { node: "alpha".into(), reason: Some("new disk".into()) },
        Deed::Drain { node: "alpha".into(), reason: None },
        Deed::Limit {
            user: "ada".into(),
            rule: UserRule { gpus: Some(8), priority: Some(5), ..UserRule::default() },
        },
        Deed::Unknown,
    ]
}

fn stored(page: Page) -> Step {
    let local = Content::Plain(encoded(&page.acts));
    let log = Content::Commits(vec![encoded(&StoredPage::default()), encoded(&(NOW, page))]);
    Step::Stored(Files::from([("acts/log".into(), log), ("local-acts".into(), local)]))
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mesh = Signer::of_mesh(&mesh_key());
    let [second, third] = [2, 3].map(|number| signer(number, &ADMINS[usize::from(number) - 1]));
    let ticket = ADMINS[2].credential().unwrap().token.ticket(mesh_key().mesh()).unwrap();
    let pages = |pages: &[&Page]| Step::Pages(pages.iter().map(encoded).collect());
    // With all 256 buckets, most mutations would change one of those.
    let none = Digest::default();
    let pull = || Step::Pull(encoded(&cbor!({"buckets" => [none], "after" => none}).unwrap()));

    let mut acts = Acts::new();
    let mut seeds = Vec::new();
    for deed in deeds(ticket) {
        step(&mut acts, pages(&[&page(&second, &deed)])).unwrap();
        seeds.push(vec![pages(&[&page(&mesh, &deed)])]);
    }
    let all = || acts.page(&Acts::new().pull());
    let digest = Step::Digest(encoded(&acts.digest()));
    seeds.push(vec![digest, pages(&[&all()]), Step::Pull(encoded(&acts.pull()))]);
    seeds.push(vec![stored(all()), Step::Expelled(vec![2]), pull()]);

    let ban = |by: usize, subject| {
        let ban = ADMINS[by].ban(&acts, subject, WallTime(NOW.0 + 1)).unwrap();
        Deed::Ban { ban: ban.into(), name: "beta".into() }
    };
    // The third admin expels its own inviter, so each of these bans can make the other void.
    let against_second = page(&third, &ban(2, Subject::Node(key(2).id())));
    for subject in
        [Subject::Node(key(3).id()), Subject::Ticket(ticket), Subject::User("bob".into())]
    {
        let deed = ban(1, subject);
        seeds.push(vec![
            pages(&[&all(), &page(&second, &deed)]),
            pages(&[&against_second]),
            pull(),
        ]);
        seeds.push(vec![stored(page(&mesh, &deed))]);
    }
    seeds.iter().map(cbor::encode).collect()
}
