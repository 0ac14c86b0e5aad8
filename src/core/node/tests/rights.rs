//! Members that claim more than they may.

use super::*;
use crate::core::jobs::{JobRecord, replicas};
use crate::core::mesh::election::{Claim, Why};
use crate::model::mandate::Submitter;
use crate::model::notify::{Notify, NotifyEvent};

fn key(number: u8) -> Key {
    Key::from_seed(&[number + 1; 32])
}

fn effects(mesh: &mut Mesh, at: usize, input: Input) -> Vec<Effect> {
    let mut out = Outbox::new();
    mesh.nodes.get_mut(&mesh.ids[at]).unwrap().handle(input, mesh.now, AT, &mut out);
    out.drain().collect()
}

/// A grant for a task without GPUs.
fn grant(mesh: &Mesh, term: Term, home: usize, node: usize) -> Grant {
    Grant {
        term,
        job: JobId::from_bits(1),
        attempt: Attempt(1),
        home: mesh.ids[home],
        node: mesh.ids[node],
        node_name: String::new(),
        incarnation: Incarnation(1),
        gpus: Vec::new(),
        share_bytes: None,
        key: OrderKey { term, seq: 0 },
        ttl_ms: 20_000,
    }
}

/// What the first node answers to a grant that the second presents.
fn refusal(mesh: &mut Mesh, grant: Signed<Grant>) -> Option<Refusal> {
    refusal_of(mesh, grant, "o", None)
}

fn refusal_of(
    mesh: &mut Mesh,
    grant: Signed<Grant>,
    owner: &str,
    submitter: Option<Submitter>,
) -> Option<Refusal> {
    let offer = Offer {
        offer: 1,
        home: mesh.ids[1].into(),
        may_submit: true,
        owner: owner.into(),
        submitter,
        forbidden: None,
        name: "n".into(),
        follows: mesh.nodes[&mesh.ids[0]].election().leadership(),
        at: AT,
        max_secs: None,
        array: None,
        machine: MachineNeed::default(),
        grant,
    };
    let effects = effects(mesh, 0, Input::Ledger(ledger::Input::Offer(Box::new(offer))));
    effects.into_iter().find_map(|effect| match effect {
        Effect::Ledger(ledger::Effect::Refuse { refusal, .. }) => Some(refusal),
        _ => None,
    })
}

#[test]
fn a_grant_that_a_guest_has_signed_itself_is_refused() {
    let mut mesh = Mesh::new(&[1, 0]);
    let guest = Rights { submit: true, ..Rights::NONE };
    mesh.input(mesh.ids[0], Input::Recognized(mesh.ids[1], guest, None));
    let term = mesh.nodes[&mesh.ids[0]].election().term();
    let claim = key(1).sign(Claim { term: term.next(), why: Why::NoController });
    mesh.input(mesh.ids[0], Input::Gossiped(Gossip::Claim(claim)));
    let own = key(1).sign(grant(&mesh, term.next(), 1, 0));
    assert_eq!(refusal(&mut mesh, own), Some(Refusal::NotController));
    let real = key(0).sign(grant(&mesh, term, 1, 0));
    assert_eq!(refusal(&mut mesh, real), None);
}

#[test]
fn a_guest_without_a_network_claims_no_term_and_finds_its_controller_again() {
    for secs in [3, 60] {
        let mut mesh = Mesh::new(&[1]);
        let server = mesh.ids[0];
        let guest = key(1).id();
        let rights = Rights { submit: true, ..Rights::NONE };
        mesh.nodes.insert(guest, Node::new(Config { rights, ..config(1, None) }, mesh.now));
        mesh.ids.push(guest);
        mesh.input(server, Input::Recognized(guest, rights, None));
        link(&mut mesh, server, guest);
        let leadership = mesh.nodes[&server].election().leadership();

        let unreachable = mesh.nodes.remove(&server).unwrap();
        mesh.input(guest, Input::Unlinked(server));
        mesh.run(Duration::from_secs(secs));
        assert_eq!(mesh.nodes[&guest].election().leadership(), leadership, "{secs} s");

        mesh.nodes.insert(server, unreachable);
        link(&mut mesh, server, guest);
        mesh.submit(1, 1, 1);
        mesh.run(Duration::from_secs(1));
        assert_eq!(mesh.running.len(), 1, "{secs} s");
    }
}

#[test]
fn a_guest_returns_to_a_lower_term_when_its_controller_is_expelled() {
    let mut mesh = Mesh::new(&[1]);
    let server = mesh.ids[0];
    let guest = key(1).id();
    let expelled = key(2);
    let rights = Rights { submit: true, ..Rights::NONE };
    mesh.nodes.insert(guest, Node::new(Config { rights, ..config(1, None) }, mesh.now));
    mesh.ids.push(guest);
    mesh.input(server, Input::Recognized(guest, rights, None));
    mesh.input(server, Input::Recognized(expelled.id(), Rights::NONE, None));
    link(&mut mesh, server, guest);

    let claim = Claim { term: Term(9), why: Why::NoController };
    mesh.input(guest, Input::Gossiped(Gossip::Claim(expelled.sign(claim))));
    assert_eq!(mesh.nodes[&guest].election().controller(), Some(expelled.id()));

    mesh.input(guest, Input::Recognized(expelled.id(), Rights::NONE, None));
    mesh.submit(1, 1, 1);
    mesh.run(Duration::from_secs(1));
    assert_eq!(mesh.nodes[&guest].election().controller(), Some(server));
    assert_eq!(mesh.running.len(), 1);
}

fn link(mesh: &mut Mesh, one: NodeId, other: NodeId) {
    mesh.input(one, Input::Linked(other));
    mesh.input(other, Input::Linked(one));
    mesh.run(Duration::from_secs(5));
}

#[test]
fn no_controller_overrides_the_users_that_a_node_allows() {
    let mut mesh = Mesh::new(&[1, 0]);
    let mut config = config(0, Some(0));
    config.facts.allow_users = Some(vec!["ada".into()]);
    mesh.nodes.insert(mesh.ids[0], Node::new(config, mesh.now));
    mesh.queue.clear();
    mesh.run(Duration::from_secs(1));
    let leadership = mesh.nodes[&mesh.ids[0]].election().leadership().unwrap();
    let signer = key(u8::from(leadership.controller != mesh.ids[0]));
    let incarnation = mesh.nodes[&mesh.ids[0]].report().incarnation;
    let grant = signer.sign(Grant { incarnation, ..grant(&mesh, leadership.term, 1, 0) });
    let node = mesh.ids[1];
    let [account, member] = [false, true].map(|in_mesh| Some(Submitter::new(node, in_mesh)));
    for (owner, submitter) in [("ada", None), ("ada", account), ("bob", member)] {
        let refusal = refusal_of(&mut mesh, grant.clone(), owner, submitter);
        assert!(matches!(refusal, Some(Refusal::CannotStart { elsewhere: true, .. })), "{owner}");
    }
    assert_eq!(refusal_of(&mut mesh, grant, "ada", member), None);
}

#[test]
fn a_grant_for_another_node_than_the_user_has_named_is_given_back() {
    let mut mesh = Mesh::new(&[1, 0, 1]);
    let term = mesh.nodes[&mesh.ids[1]].election().term();
    let mut spec = spec(1, 0);
    spec.need.node = Some(mesh.ids[2]);
    effects(&mut mesh, 1, Input::Job(jobs::Input::Submit(Box::new(spec), Vec::new())));
    let mut is_offered = |node, name: &str| {
        let grant = key(0).sign(Grant { node_name: name.into(), ..grant(&mesh, term, 1, node) });
        let granted =
            Input::Received(mesh.ids[0], Message::Control(control::Message::Granted(grant)));
        let effects = effects(&mut mesh, 1, granted);
        let offers = effects.iter().any(|it| matches!(it, Effect::Job(jobs::Effect::Offer { .. })));
        let is_withdrawal = |it: &Effect| {
            matches!(it, Effect::Send(_, Message::Control(control::Message::Withdraw { .. })))
        };
        assert_ne!(offers, effects.iter().any(is_withdrawal));
        offers
    };
    assert!(!is_offered(0, "n0") && !is_offered(2, "n2\n;e id"));
    assert!(is_offered(2, "n2"));
}

#[test]
fn a_report_with_an_invalid_name_is_dropped() {
    let mut mesh = Mesh::new(&[1]);
    let report =
        Key::from_seed(&[9; 32]).sign(Report { name: "a\x1b[2J".into(), ..report(9, vec![]) });
    mesh.input(mesh.ids[0], Input::Gossiped(Gossip::Report(report)));
    assert_eq!(mesh.nodes[&mesh.ids[0]].directory().iter().count(), 1);
    // The first release accepted such a name.
    let name = "gpu 1".into();
    let spaced = Key::from_seed(&[9; 32]).sign(Report { name, ..super::report(9, vec![]) });
    mesh.input(mesh.ids[0], Input::Gossiped(Gossip::Report(spaced)));
    assert_eq!(mesh.nodes[&mesh.ids[0]].directory().iter().count(), 2);
}

#[test]
fn a_restarted_node_believes_a_large_step_of_the_term_only_from_two_members() {
    let mut node = Node::new(Config { term: Term(7), ..config(0, Some(1)) }, Instant::ZERO);
    let claim = key(1).sign(Claim { term: Term(1 << 61), why: Why::NoController });
    let mut hear = |from: u8| {
        let message = Message::Election(election::Message::Claim(claim.clone()));
        node.handle(
            Input::Received(key(from).id(), message),
            Instant::ZERO,
            AT,
            &mut Outbox::new(),
        );
        node.election().term()
    };
    assert_eq!([hear(1), hear(1), hear(2)], [Term(7), Term(7), Term(1 << 61)]);
}

/// A liar can raise the term of one node in small steps. The others must still hear that node.
#[test]
fn a_large_term_is_believed_from_a_member_that_follows_another() {
    let mut node = Node::new(Config { term: Term(7), ..config(0, Some(1)) }, Instant::ZERO);
    let claim = key(1).sign(Claim { term: Term(1 << 22), why: Why::NoController });
    let told = Input::Received(key(2).id(), Message::Election(election::Message::Claim(claim)));
    node.handle(told, Instant::ZERO, AT, &mut Outbox::new());
    assert_eq!(node.election().term(), Term(1 << 22));
}

/// Whether ada's node stores the record of a job of "ada" that a member without a user sends.
fn is_stored(origin: usize, in_mesh: bool) -> bool {
    let mut mesh = Mesh::new(&[1, 0]);
    let (ada, other) = (mesh.ids[0], mesh.ids[1]);
    mesh.input(ada, Input::Recognized(ada, Rights::ALL, Some("ada".into())));
    let origin = Some(mesh.ids[origin]);
    let spec =
        JobSpec { owner: "ada".into(), detached: true, secret: 5, origin, in_mesh, ..spec(1, 1) };
    let submit = Input::Job(jobs::Input::Submit(Box::new(spec), vec![other, ada]));
    let sent = effects(&mut mesh, 1, submit).into_iter().find_map(|effect| match effect {
        Effect::Send(_, message @ Message::Control(control::Message::Replica { .. })) => {
            Some(message)
        }
        _ => None,
    });
    let effects = effects(&mut mesh, 0, Input::Received(other, sent.unwrap()));
    let has_value = |register: &Register| register.replica().is_some();
    effects
        .iter()
        .any(|it| matches!(it, Effect::StoreRegister(_, register, ..) if has_value(register)))
}

#[test]
fn a_record_cannot_pass_for_a_job_of_this_node_or_of_a_user_of_the_mesh() {
    assert!(is_stored(1, false));
    assert!(!is_stored(0, false) && !is_stored(1, true));
}

fn notify(path: &str) -> Option<Box<Notify>> {
    let url = format!("http://lab.example/{path}").parse().unwrap();
    Notify::new(url, &[NotifyEvent::End]).ok().map(Box::new)
}

/// What a server that allows only "ada" says about the URL of an ended job that the second node
/// has submitted for `user`. A holder has changed the record before the server became its home.
fn url_verdict(user: &str, change: impl Fn(&mut JobRecord)) -> Result<(), String> {
    let mut config = config(0, Some(0));
    config.facts.allow_users = Some(vec!["ada".into()]);
    let mut mesh = Mesh::new(&[1, 0]);
    mesh.nodes.insert(mesh.ids[0], Node::new(config, mesh.now));
    let (id, origin) = (JobId::from_bits(1), Some(mesh.ids[1]));
    let spec = JobSpec { owner: "ada".into(), detached: true, secret: 5, origin, ..spec(1, 1) };
    let spec = JobSpec { notify: notify("a"), in_mesh: true, ..spec };
    let submit = Input::Job(jobs::Input::Submit(Box::new(spec), vec![mesh.ids[1]]));
    effects(&mut mesh, 1, submit);
    let mut record = mesh.nodes[&mesh.ids[1]].replicas.written(id).unwrap().clone();
    change(&mut record);
    let server = mesh.nodes.get_mut(&mesh.ids[0]).unwrap();
    let store = replicas::Input::Job(id, jobs::Effect::Store(Box::new(record.clone())));
    server.replicas.handle(store, mesh.now, &mut Outbox::new());
    server.check_url(&record, |_, _| Ok(Some(user.into())))
}

#[test]
fn a_home_calls_only_a_url_that_an_allowed_submitter_has_signed() {
    assert_eq!(url_verdict("ada", |_| {}), Ok(()));
    assert_eq!(url_verdict("bob", |_| {}), Err("n0 does not run the jobs of bob".into()));
    let unsigned = Err("the machine that submitted the job has not signed its URL".into());
    assert_eq!(url_verdict("ada", |record| record.spec.notify = notify("b")), unsigned);
    assert_eq!(url_verdict("ada", |record| record.mandate = None), unsigned);
    assert_eq!(url_verdict("ada", |record| record.spec.origin = Some(key(0).id())), unsigned);
}

#[cfg(feature = "daemon")]
#[test]
fn a_holder_that_is_not_the_home_gets_no_access_to_a_running_task() {
    let [laptop, home, holder] = [1, 2, 3].map(|number| key(number).id());
    let task = replica::TaskHome { node: home, epoch: 1, secret: 5 };
    let has_access =
        |submitter| [laptop, home, holder].map(|node| task.lets_in(node, 5, submitter));
    assert_eq!(has_access(Some(laptop)), [true, true, false]);
    assert!(!task.lets_in(laptop, 6, Some(laptop)));
}

#[test]
fn without_a_setting_a_node_is_always_on_once_it_has_gpus() {
    for (setting, expected) in [(None, [false, true]), (Some(false), [false, false])] {
        let mut config = config(0, Some(0));
        config.facts.always_on = setting;
        let mut node = Node::new(config, Instant::ZERO);
        let stays_on = [vec![], vec![gpu("a", "A100", 80)]].map(|gpus| {
            node.handle(Input::Inventory(gpus, None), Instant::ZERO, AT, &mut Outbox::new());
            node.report().stays_on()
        });
        assert_eq!(stays_on, expected);
    }
}

#[test]
fn a_home_that_may_not_submit_loses_only_its_own_requests_of_a_page() {
    use crate::model::control::ResourceRequest;
    use crate::model::renewal::{Page, Renewal};
    use crate::model::request::WaitReason;

    let mut mesh = Mesh::new(&[1, 1, 0]);
    let (home, laptop) = (mesh.ids[1], mesh.ids[2]);
    let rights = Rights { submit: false, ..Rights::ALL };
    mesh.input(mesh.ids[0], Input::Recognized(home, rights, None));
    let attempt = |job| AttemptId { job: JobId::from_bits(job), attempt: Attempt(1) };
    let whole = [(1, None), (2, Some(Submitter::new(laptop, false)))].map(|(job, submitter)| {
        let request = ResourceRequest {
            submitter,
            attempt: attempt(job),
            need: Need { gpus: 1, ..Need::default() },
            owner: "o".into(),
            key: None,
            priority: 0,
            time_limit_secs: None,
            refused: Vec::new(),
            excluded: Vec::new(),
            others: Vec::new(),
        };
        (request, 0, WaitReason::NoController)
    });
    let page = Renewal::Page(Page { whole: whole.into(), ..Page::default() }).into_message();
    let answers = effects(&mut mesh, 0, Input::Received(home, Message::Control(page)));
    let verdicts = answers.into_iter().filter_map(|effect| match effect {
        Effect::Send(_, Message::Control(control::Message::Forbidden { attempt })) => {
            Some((attempt, false))
        }
        Effect::Send(_, Message::Control(control::Message::Granted(grant))) => {
            Some((grant.value().attempt_id(), true))
        }
        _ => None,
    });
    assert_eq!(Vec::from_iter(verdicts), [(attempt(1), false), (attempt(2), true)]);
}

#[test]
fn a_guest_is_believed_about_the_end_of_a_job_only_if_its_own_user_waits_for_that() {
    let mut mesh = Mesh::new(&[1, 0, 0, 0]);
    let guest = Rights { submit: true, ..Rights::NONE };
    for (node, user) in [(1, "ada"), (2, "ada"), (3, "mallory")] {
        mesh.input(mesh.ids[0], Input::Recognized(mesh.ids[node], guest, Some(user.into())));
    }
    let awaited = JobId::from_bits(7);
    let mut spec = JobSpec { origin: Some(mesh.ids[1]), ..spec(1, 0) };
    spec.start.after.push(jobs::After { job: awaited, end: jobs::ExpectedEnd::Success });
    mesh.input(mesh.ids[0], Input::Job(jobs::Input::Submit(Box::new(spec), Vec::new())));
    let is_believed = |node: usize| mesh.nodes[&mesh.ids[0]].may_tell_end(mesh.ids[node], awaited);
    assert_eq!([1, 2, 3].map(is_believed), [true, true, false]);
}
