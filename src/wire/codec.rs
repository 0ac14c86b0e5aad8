//! Encodes and decodes the messages between nodes, and limits their depth. Frames limit their size.

use serde::de::DeserializeOwned;

pub use crate::model::cbor::encode;
use crate::model::cbor::{self, next_limited};
use crate::model::limits::DEPTH_MAX;

/// Why bytes are not a message.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// Not CBOR, or nested too deeply.
    #[error("the message cannot be read")]
    Malformed(#[source] cbor::Error),
    /// There are bytes after the message.
    #[error("{0} bytes follow the message")]
    Trailing(usize),
    /// CBOR, but not a message that this version knows, or it contains a wrong signature. The peer
    /// may run a newer version, so the receiver skips the message.
    #[error("the message is unknown or wrongly signed: {0}")]
    Unknown(String),
}

/// Decodes a message and verifies the signatures in it.
///
/// # Errors
/// If the bytes are not exactly one message.
pub fn decode<M: DeserializeOwned>(mut bytes: &[u8]) -> Result<M, DecodeError> {
    let message = next_limited(&mut bytes, DEPTH_MAX).map_err(|error| match error {
        cbor::Error::Semantic(_, why) => DecodeError::Unknown(why),
        other => DecodeError::Malformed(other),
    })?;
    match bytes.len() {
        0 => Ok(message),
        left => Err(DecodeError::Trailing(left)),
    }
}

#[cfg(test)]
mod tests {
    use ciborium::{Value, cbor};
    use proptest::prelude::*;
    use serde::Serialize;

    use super::*;
    use crate::core::mesh::directory::Digest;
    use crate::core::mesh::duplicate::{Instance, Presence};
    use crate::core::mesh::election::{self, Claim, Why};
    use crate::core::mesh::message::{Gossip, Message};
    use crate::core::mesh::repair;
    use crate::model::control::{self, Relayed, ResourceRequest};
    use crate::model::data::DataId;
    use crate::model::enforced::Enforced;
    use crate::model::grant::{Grant, Refusal};
    use crate::model::id::OrderKey;
    use crate::model::id::{
        Attempt, GpuUuid, Incarnation, JobId, Leadership, LeaseSeq, Term, Version,
    };
    use crate::model::machine_need::MachineNeed;
    use crate::model::report::testing::{gpu, lease, node, report};
    use crate::model::report::{Gpu, GpuHealth, GpuTime, LeaseState, LeaseView, NodeState, Report};
    use crate::model::request::{Best, Need, UserLimit, WaitReason};
    use crate::model::signed::{Key, Signable, Signed};
    use crate::model::task::AttemptId;

    fn key() -> Key {
        Key::from_seed(&[1; 32])
    }

    fn grant() -> Grant {
        Grant {
            term: Term(3),
            job: JobId::from_bits(7),
            attempt: Attempt(1),
            home: node(2),
            node: node(1),
            node_name: String::new(),
            incarnation: Incarnation(4),
            gpus: vec![(GpuUuid("GPU-1".into()), LeaseSeq(9))],
            key: OrderKey { term: Term(3), seq: 4 },
            ttl_ms: 20_000,
            share_bytes: None,
        }
    }

    fn request(attempt: AttemptId) -> ResourceRequest {
        ResourceRequest {
            submitter: None,
            attempt,
            need: Need { gpus: 2, model: Some("a100".into()), ..Need::default() },
            owner: "ada".into(),
            key: Some(OrderKey { term: Term(3), seq: 5 }),
            priority: 0,
            time_limit_secs: None,
            refused: vec![(grant(), Refusal::Taken { gpu: GpuUuid("GPU-1".into()) })],
            excluded: Vec::new(),
            others: Vec::new(),
        }
    }

    /// One message of each kind, with the name of its golden file.
    fn examples() -> Vec<(&'static str, Message)> {
        let attempt = AttemptId { job: JobId::from_bits(7), attempt: Attempt(1) };
        let task = attempt.task(0);
        let request = request(attempt);
        let excluded =
            ResourceRequest { excluded: vec![(node(2), Incarnation(4))], ..request.clone() };
        let report = key().sign(report(1, vec![gpu("GPU-1", "A100", 80)]));
        let withdraw = control::Message::Withdraw { attempt };
        let reason = WaitReason::Busy { matching: 4, free: 1, ahead: 2, reserved: None };
        let place = OrderKey { term: Term(3), seq: 5 };
        let leadership = Leadership { term: Term(3), controller: node(1) };
        let claim = key().sign(Claim { term: Term(3), why: Why::Dead { before: node(2) } });
        let (control, elect) = (Message::Control, Message::Election);
        vec![
            (
                "acknowledged",
                control(control::Message::Acknowledged { tasks: vec![task], via: vec![] }),
            ),
            ("request", control(control::Message::Request(request.clone()))),
            ("request-excluded", control(control::Message::Request(excluded))),
            ("no-node-left", control(control::Message::NoNodeLeft { attempt })),
            ("changed", control(control::Message::Changed(report.clone()))),
            ("claim", elect(election::Message::Claim(claim))),
            ("forbidden", control(control::Message::Forbidden { attempt })),
            ("granted", control(control::Message::Granted(key().sign(grant())))),
            (
                "infeasible",
                control(control::Message::Infeasible { attempt, best: Best::default() }),
            ),
            ("ping", elect(election::Message::Ping { seq: 1, follows: Some(leadership) })),
            (
                "present",
                control(control::Message::Present {
                    term: Term(3),
                    report,
                    requests: vec![request],
                }),
            ),
            ("queued", control(control::Message::Queued { attempt, key: place, reason })),
            (
                "relay",
                Message::Relay(key().sign(Relayed {
                    to: node(2),
                    message: control::Message::Withdraw { attempt },
                })),
            ),
            ("suspect", elect(election::Message::Suspect { leadership })),
            ("swim", Message::Swim(serde_bytes::ByteBuf::from(vec![1, 2, 3]))),
            (
                "unacknowledged",
                control(control::Message::Unacknowledged { tasks: vec![task], via: vec![] }),
            ),
            ("withdraw", control(withdraw)),
        ]
    }

    /// The messages that repair the directory.
    fn repair_examples() -> Vec<(&'static str, Message)> {
        let report = key().sign(report(1, vec![gpu("GPU-1", "A100", 80)]));
        vec![
            (
                "parts",
                Message::Repair(repair::Message::Parts {
                    after: Some(node(1)),
                    parts: vec![(Some(node(2)), Digest { count: 3, hash: 4 })],
                }),
            ),
            (
                "reports",
                Message::Repair(repair::Message::Reports { reports: vec![report], last: true }),
            ),
            (
                "summary",
                Message::Repair(repair::Message::Summary {
                    after: None,
                    upto: Some(node(1)),
                    ages: vec![(node(1), Incarnation(1), Version(2))],
                }),
            ),
        ]
    }

    /// Messages, and messages with fields, that were added later.
    fn later_examples() -> Vec<(&'static str, Message)> {
        let attempt = AttemptId { job: JobId::from_bits(7), attempt: Attempt(1) };
        let request = request(attempt);
        let data = vec![DataId(5)];
        let need = Need { data: data.clone(), ..request.need.clone() };
        let reads = ResourceRequest { need, ..request.clone() };
        let filter = Some("memory >= 80G & node != beta".parse().unwrap());
        let need = Need { filter, exclusive: true, ..request.need.clone() };
        let filtered = ResourceRequest { need, ..request.clone() };
        let capable = key().sign(report(1, vec![Gpu { capability: 80, ..gpu("a", "A100", 80) }]));
        let has_data = key().sign(Report { data: Some(data), ..report(1, vec![]) });
        let gang = ResourceRequest { others: vec![JobId::from_bits(8)], ..request.clone() };
        let grants = vec![key().sign(grant()), key().sign(grant())];
        let ranked = ResourceRequest { priority: -3, time_limit_secs: Some(90), ..request };
        let used = GpuTime { home: node(2), owner: "ada".into(), secs: 7_200 };
        let used =
            Report { gpu_time: vec![used], drained: Some("driver".into()), ..report(1, vec![]) };
        let batch = LeaseView { array: Some(JobId::from_bits(9)), ..lease() };
        let array = Report { gpuless_tasks: vec![batch], ..report(1, vec![]) };
        let gpus_per_user = [("*".into(), 4), ("ada".into(), 8)].into();
        let limits = key().sign(Report { gpus_per_user, ..report(1, vec![]) });
        let best = Best { user_limit: Some(4), ..Best::default() };
        let user_limit = Some(UserLimit { used: 3, limit: 4 });
        let reason = WaitReason::Behind { ahead: 0, user_limit };
        let place = OrderKey { term: Term(3), seq: 5 };
        vec![
            ("request-data", Message::Control(control::Message::Request(reads))),
            ("request-filtered", Message::Control(control::Message::Request(filtered))),
            ("changed-capable", Message::Control(control::Message::Changed(capable))),
            ("changed-data", Message::Control(control::Message::Changed(has_data))),
            ("changed-limits", Message::Control(control::Message::Changed(limits))),
            ("infeasible-limit", Message::Control(control::Message::Infeasible { attempt, best })),
            (
                "queued-limit",
                Message::Control(control::Message::Queued { attempt, key: place, reason }),
            ),
            (
                "acknowledged-via",
                Message::Control(control::Message::Acknowledged {
                    tasks: vec![attempt.task(0)],
                    via: vec![node(1)],
                }),
            ),
            ("ask-end", Message::Control(control::Message::AskEnd { job: attempt.job })),
            (
                "job-end",
                Message::Control(control::Message::JobEnd {
                    job: attempt.job,
                    succeeded: Some(true),
                    called_off: false,
                }),
            ),
            (
                "unacknowledged-via",
                Message::Control(control::Message::Unacknowledged {
                    tasks: vec![attempt.task(0)],
                    via: vec![node(1), node(2)],
                }),
            ),
            ("request-gang", Message::Control(control::Message::Request(gang))),
            ("granted-all", Message::Control(control::Message::GrantedAll(grants))),
            ("request-ranked", Message::Control(control::Message::Request(ranked))),
            ("changed-used", Message::Control(control::Message::Changed(key().sign(used)))),
            ("changed-array", Message::Control(control::Message::Changed(key().sign(array)))),
        ]
    }

    /// Messages about parts of GPUs and of machines.
    fn part_examples() -> Vec<(&'static str, Message)> {
        let request = request(AttemptId { job: JobId::from_bits(7), attempt: Attempt(1) });
        let memory_bytes = Some(12 << 30);
        let need = Need { shared: true, memory_bytes, ..request.need.clone() };
        let shares = ResourceRequest { need, ..request.clone() };
        let share = key().sign(Grant { share_bytes: memory_bytes, ..grant() });
        let shared = LeaseView { share_bytes: memory_bytes, excess_bytes: Some(13), ..lease() };
        let shared = Gpu {
            lease: Some(shared.clone()),
            other_leases: vec![shared],
            foreign_bytes: 1 << 30,
            ..gpu("a", "A100", 80)
        };
        let shared = key().sign(Report { shares_gpus: true, ..report(1, vec![shared]) });
        let machine = MachineNeed { cpus: 8, memory_bytes: 32 << 30 };
        let need = Need { machine, ..request.need.clone() };
        let asks = ResourceRequest { need, ..request };
        let enforced = Enforced { gpus: true, memory: true, cpus: true, processes: true };
        let gpuless_tasks = vec![LeaseView { machine, ..lease() }];
        let keeps = key().sign(Report { enforced, gpuless_tasks, ..report(1, vec![]) });
        vec![
            ("request-shared", Message::Control(control::Message::Request(shares))),
            ("granted-share", Message::Control(control::Message::Granted(share))),
            ("changed-shared", Message::Control(control::Message::Changed(shared))),
            ("request-machine", Message::Control(control::Message::Request(asks))),
            ("changed-machine", Message::Control(control::Message::Changed(keeps))),
        ]
    }

    /// Messages between homes, executors and the controller that travel as `Following`.
    fn queue_examples() -> Vec<(&'static str, Message)> {
        use crate::model::renewal::{Page, Renewal};
        use crate::model::terms::{Notice, Standing};

        let attempt = AttemptId { job: JobId::from_bits(7), attempt: Attempt(1) };
        let listed = vec![(JobId::from_bits(8), Attempt(2), 77)];
        let whole = vec![(request(attempt), 78, WaitReason::Behind { ahead: 3, user_limit: None })];
        let standing = Standing { reserved: vec![GpuUuid("GPU-1".into())], ..Standing::default() };
        let examples = [
            ("page", Renewal::Page(Page { number: 5, listed, whole }).into_message()),
            ("page-missing", Renewal::Missing(5, vec![attempt.job]).into_message()),
            ("give-way", Notice::GiveWay("ada".into()).about(attempt)),
            ("standing", Notice::Standing(standing).about(attempt)),
        ];
        examples.map(|(name, message)| (name, Message::Control(message))).into()
    }

    fn golden(name: &str) -> std::path::PathBuf {
        std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("src/wire/golden")
            .join(name)
            .with_extension("cbor")
    }

    /// Bytes of version 1 must stay readable. `GPUVINE_BLESS=1` writes the files of new messages.
    #[test]
    fn golden_messages_are_written_and_read_as_ever() {
        let later = later_examples().into_iter().chain(part_examples()).chain(queue_examples());
        for (name, message) in examples().into_iter().chain(repair_examples()).chain(later) {
            assert_golden(name, &message);
        }
        let presence = Presence { instance: Instance(7), age_ms: 1_000, met: Some(Instance(8)) };
        assert_golden("presence", &key().sign(presence));
    }

    #[test]
    fn the_messages_of_services_are_written_and_read_as_ever() {
        use crate::model::service::{Cause, GateStatus, Server, Service};
        use crate::model::service_call::{Ask, Claim, Listings, Purpose, Refused};

        let job = JobId::from_bits(7);
        let task = crate::model::task::TaskId { job, attempt: Attempt(1), rank: 0 };
        let by = Claim::Account("ada".into());
        let connect = Ask::Connect {
            task,
            owner: "bob".into(),
            by: by.clone(),
            purpose: Purpose::Request,
            is_guest: false,
            is_reusable: false,
        };
        let asks =
            [connect, Ask::Await { job, by }, Ask::Exchange, Ask::Follow { task, secret: 9 }];
        let mut service = Service { server: Some(Server::default()), ..Service::default() };
        service.fail(2, Cause::NotReady);
        let answers = (Listings::default(), GateStatus::default(), Err::<(), _>(Refused::NotHere));
        assert_golden("services", &(asks, service, answers));
    }

    fn assert_golden<M>(name: &str, message: &M)
    where
        M: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
    {
        let path = golden(name);
        if std::env::var_os("GPUVINE_BLESS").is_some() && !path.exists() {
            std::fs::write(&path, encode(message)).unwrap();
        }
        let bytes = std::fs::read(&path).unwrap();
        assert_eq!(decode::<M>(&bytes).unwrap(), *message, "{name}");
        assert_eq!(encode(message), bytes, "{name}");
    }

    /// A report as a newer version writes it.
    #[derive(Serialize, serde::Deserialize)]
    struct NewerReport(Value);

    impl Signable for NewerReport {
        const CONTEXT: &'static [u8] = Report::CONTEXT;
    }

    fn set(map: &mut Value, field: &str, value: Value) {
        let fields = map.as_map_mut().unwrap();
        fields.retain(|(name, _)| name.as_text() != Some(field));
        fields.push((field.into(), value));
    }

    /// New fields are ignored, and what is new about a GPU or a node makes it unusable from here.
    #[test]
    fn a_report_of_a_newer_version_is_read_and_passed_on_unchanged() {
        let mut gpu = Value::serialized(&gpu("GPU-1", "A100", 80)).unwrap();
        set(&mut gpu, "health", cbor!({"throttled" => {"celsius" => 99}}).unwrap());
        let mut lease = Value::serialized(&lease()).unwrap();
        set(&mut lease, "state", "checkpointing".into());
        set(&mut gpu, "lease", lease);
        let mut newer = Value::serialized(&report(1, Vec::new())).unwrap();
        set(&mut newer, "gpus", Value::Array(vec![gpu]));
        set(&mut newer, "state", "suspended".into());
        set(&mut newer, "racks", cbor!([{"row" => 7}]).unwrap());
        let bytes = encode(&key().sign(NewerReport(newer)));
        let read: Signed<Report> = decode(&bytes).unwrap();
        assert_eq!(encode(&read), bytes);
        let report = read.value();
        assert_eq!(report.state, NodeState::Draining);
        assert!(matches!(report.gpus[0].health, GpuHealth::Broken(_)));
        assert_eq!(report.gpus[0].lease.as_ref().unwrap().state, LeaseState::Draining);
    }

    #[test]
    fn messages_that_only_newer_versions_know_are_told_from_junk() {
        let newer = [
            cbor!("Invented"),
            cbor!({"Invented" => [1, 2]}),
            cbor!({"Control" => {"Invented" => {"task" => 7}}}),
            cbor!({"Control" => {"Withdraw" => {"invented" => 7}}}),
        ];
        for message in newer {
            let bytes = encode(&message.unwrap());
            assert!(matches!(decode::<Message>(&bytes), Err(DecodeError::Unknown(_))));
        }
        assert!(matches!(decode::<Message>(&[0xa1]), Err(DecodeError::Malformed(_))));
    }

    #[test]
    fn every_truncation_and_every_appendix_is_an_error() {
        for (name, message) in examples().into_iter().chain(repair_examples()) {
            let mut bytes = encode(&message);
            for len in 0..bytes.len() {
                assert!(decode::<Message>(&bytes[..len]).is_err(), "{name} cut at {len}");
            }
            bytes.push(0);
            assert!(matches!(decode::<Message>(&bytes), Err(DecodeError::Trailing(1))), "{name}");
        }
    }

    #[test]
    fn a_depth_bomb_and_a_length_bomb_are_errors() {
        assert!(decode::<Message>(&[0x81; 100_000]).is_err());
        // A byte string of 2^62 bytes: refused without allocating them.
        assert!(decode::<Gossip>(&[0x5b, 0x40, 0, 0, 0, 0, 0, 0, 0]).is_err());
    }

    proptest! {
        #[test]
        fn junk_never_panics(junk in proptest::collection::vec(any::<u8>(), 0..400)) {
            let _ = decode::<Message>(&junk);
            let _ = decode::<Gossip>(&junk);
        }
    }
}
