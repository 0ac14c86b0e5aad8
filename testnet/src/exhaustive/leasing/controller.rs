//! The two controllers of the model of leases. They have no memory: each request is handled by a
//! new controller that knows one report, which may be old.
//!
//! So a controller can grant every GPU that was ever free, at any time, repeatedly and to both
//! jobs. A real controller remembers its queue and its grants, so it can only do less. Grants in
//! the network need not be stored: a late grant equals one that is made later from the same old
//! report.

use gpuvine::core::scheduler::controller::{Controller, Fleet, Input, Send};
use gpuvine::model::control::{Message, ResourceRequest};
use gpuvine::model::outbox::Outbox;
use gpuvine::model::report::Report;
use gpuvine::model::task::TaskId;
use gpuvine::model::time::Instant;

use super::cast::Cast;
use super::packet::Packet;

/// The answers of a new controller to the home of a task, if it knows only this report.
pub(super) fn answers(cast: &Cast, number: u8, task: TaskId, seen: &Report) -> Vec<Packet> {
    let fleet = Fleet { alive: vec![seen], ..Fleet::default() };
    let key = cast.keys[usize::from(number)].clone();
    let mut controller = Controller::new(key);
    let mut out = Outbox::new();
    let term = cast.leaderships[usize::from(number)].term;
    let elected = Input::Elected { term, members: Vec::new() };
    controller.handle(elected, &fleet, Instant::ZERO, &mut out);
    let need = cast.spec(cast.job(task.job)).need;
    let request = ResourceRequest {
        submitter: None,
        attempt: task.attempt_id(),
        need,
        owner: "user".into(),
        key: None,
        priority: 0,
        time_limit_secs: None,
        refused: Vec::new(),
        excluded: Vec::new(),
        others: Vec::new(),
    };
    let home = cast.nodes[cast.job(task.job)];
    let received = Input::Received(home, Message::Request(request));
    controller.handle(received, &fleet, Instant::ZERO, &mut out);
    // Messages about waiting have no effect.
    let granted = |Send(_, message): Send| match message {
        Message::Granted(grant) => Some(Packet::Granted { controller: number, grant }),
        _ => None,
    };
    out.drain().filter_map(granted).collect()
}
