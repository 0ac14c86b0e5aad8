//! The frames of streams: of links, tasks, files, folders, shells, services, and of `attach`
//! through another node.

use std::fmt::Debug;
use std::io::Cursor;

use bytes::BytesMut;
use libp2p::Multiaddr;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::{Value, json};
use tokio::io::{Join, Sink};
use tokio_util::codec::Decoder as _;
use tokio_util::compat::TokioAsyncReadCompatExt as _;

use super::{assert_round_trip, block_on, encoded, example, key};
use crate::api::attach::Frames;
use crate::core::executor::stream::{ExecutorStream, Questions};
use crate::core::jobs::input::Limits;
use crate::core::jobs::stream::{First, HomeStream};
use crate::core::mesh::duplicate::Presence;
use crate::core::mesh::message::Message;
use crate::daemon::ToStage;
use crate::model::access::{ToTask, ToUser};
use crate::model::cbor;
use crate::model::edits::{EditAnswer, EditRequest};
use crate::model::folder::{FromFolder, ToFolder};
use crate::model::grant::Grant;
use crate::model::limits::{LINK_FRAME_MAX, PRESENCE_MAX};
use crate::model::mandate::{Mandate, Presented};
use crate::model::pipeline::Plan;
use crate::model::service_call::{Ask, Pass};
use crate::model::signed::Signed;
use crate::model::stream::{Frame, ToExecutor, ToHome};
use crate::model::task::TaskId;
use crate::model::time::Instant;
use crate::model::transfer::{Permit, ToFetcher, ToSource};
use crate::net::{is_link_local, is_loopback, read_frame};
use crate::wire::codec;
use crate::wire::stream::{Ends, split};

/// A piece of a stream. The target adds the lengths, so that they fit after a mutation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Part {
    /// A frame of `attach`, with its kind.
    Attach(u8, ByteBuf),
    /// A frame of data: its kind, offset and bytes.
    Data(u8, u64, ByteBuf),
    /// A frame without a kind, as on links and in handshakes.
    Frame(ByteBuf),
    Message(ByteBuf),
    /// Bytes without a length.
    Raw(ByteBuf),
}

impl Part {
    pub(super) fn message<M: Serialize + DeserializeOwned>(json: &Value) -> Self {
        Self::Message(encoded(&example::<M>(json)))
    }

    fn bytes(&self) -> Vec<u8> {
        let framed = |body: &[u8]| [&(body.len() as u32).to_be_bytes(), body].concat();
        match self {
            Self::Attach(kind, body) => [&[*kind][..], &framed(body)].concat(),
            Self::Data(kind, offset, bytes) => {
                framed(&[&[*kind][..], &offset.to_be_bytes(), bytes].concat())
            }
            Self::Frame(body) => framed(body),
            Self::Message(message) => framed(&[&[0][..], message].concat()),
            Self::Raw(bytes) => bytes.to_vec(),
        }
    }
}

/// A stream whose other end sends these parts, and discards what it gets.
pub(super) fn connection(parts: &[Part]) -> Join<Cursor<Vec<u8>>, Sink> {
    tokio::io::join(Cursor::new(parts.iter().flat_map(Part::bytes).collect()), tokio::io::sink())
}

pub(super) fn ends(parts: &[Part]) -> Ends {
    split(Box::new(connection(parts)))
}

/// Who reads a stream.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Reader {
    Attached,
    Edits,
    EditsClient,
    Executor,
    Fetcher,
    Folder,
    FolderClient,
    Home,
    Link,
    Observed,
    Presence,
    Service,
    Source,
    Stage,
    Task,
    User,
}

fn task() -> TaskId {
    example(&json!({"job": 7, "attempt": 2}))
}

/// Whether each part is a frame.
async fn read<M>(parts: &[Part], mut each: impl FnMut(Frame<M>)) -> bool
where
    M: Serialize + DeserializeOwned + PartialEq + Debug,
{
    let (mut reader, _writer) = ends(parts);
    let mut frames = 0;
    while let Ok(frame) = reader.next::<M>().await {
        if let Frame::Control(message) = &frame {
            assert_round_trip(message);
        }
        each(frame);
        frames += 1;
    }
    frames >= parts.len()
}

/// Whether each part is a frame without a kind, of at most `max` bytes, that `accepts` takes.
async fn read_plain(parts: &[Part], max: usize, accepts: fn(Vec<u8>) -> bool) -> bool {
    let mut stream = connection(parts).compat();
    let mut frames = 0;
    while read_frame(&mut stream, max).await.is_ok_and(accepts) {
        frames += 1;
    }
    frames >= parts.len()
}

async fn read_as_home(parts: &[Part]) -> bool {
    let mut stream = HomeStream::new(Limits { frame: 16, window: 64 }, true);
    assert!(stream.connected(task(), First::Attach { epoch: 1, secret: 5 }));
    stream.input.push(&[0; 40]);
    let receive = |frame| {
        if let Frame::Control(ToHome::Ended { outcome, .. }) = &frame {
            outcome.exit_code();
        }
        let _ = stream.receive(frame);
        while stream.next_frame().is_some() || stream.take_piece().is_some() {}
    };
    read(parts, receive).await
}

async fn read_as_executor(parts: &[Part]) -> bool {
    let mut stream = ExecutorStream::home(ToHome::Unknown, None);
    let receive = |frame| {
        if let Frame::Control(ToExecutor::Open(offer)) = &frame {
            offer.batch.iter().filter(|it| it.is_valid()).for_each(|it| _ = it.iter().count());
            if let Some(mandate) = &offer.mandate {
                mandate.valid_for(task().job, &Default::default(), key(1).id());
            }
            if let Some(limit) = offer.start_limit() {
                limit.killed_after();
                Questions::new(limit).ask(Instant::ZERO);
            }
        }
        let _ = stream.receive(frame);
    };
    read(parts, receive).await
}

fn read_as_attached(parts: &[Part]) -> bool {
    let mut received: BytesMut = parts.iter().flat_map(Part::bytes).collect();
    std::iter::from_fn(|| Frames.decode(&mut received).ok()?).count() >= parts.len()
}

pub(super) fn run(input: &[u8]) -> bool {
    let Ok((reader, parts)) = cbor::decode::<(Reader, Vec<Part>)>(input) else { return false };
    block_on(async {
        match reader {
            Reader::Attached => read_as_attached(&parts),
            Reader::Edits => read::<EditRequest>(&parts, drop).await,
            Reader::EditsClient => read::<EditAnswer>(&parts, drop).await,
            Reader::Executor => read_as_executor(&parts).await,
            Reader::Fetcher => read::<ToFetcher>(&parts, drop).await,
            Reader::Folder => read::<ToFolder>(&parts, drop).await,
            Reader::FolderClient => read::<FromFolder>(&parts, drop).await,
            Reader::Home => read_as_home(&parts).await,
            Reader::Link => {
                let accepts = |frame: Vec<u8>| codec::decode::<Message>(&frame).is_ok();
                read_plain(&parts, LINK_FRAME_MAX, accepts).await
            }
            Reader::Observed => {
                let accepts = |frame: Vec<u8>| {
                    Multiaddr::try_from(frame)
                        .is_ok_and(|it| !is_loopback(&it) && !is_link_local(&it))
                };
                read_plain(&parts, PRESENCE_MAX, accepts).await
            }
            Reader::Presence => {
                type Question = (Signed<Presence>, String);
                let accepts = |frame: Vec<u8>| codec::decode::<Question>(&frame).is_ok();
                read_plain(&parts, PRESENCE_MAX, accepts).await
            }
            Reader::Service => read::<Ask>(&parts, drop).await,
            Reader::Source => read::<ToSource>(&parts, drop).await,
            Reader::Stage => {
                read(&parts, |asked| {
                    if let Frame::Control(ToStage::Results(plan, _)) = asked
                        && plan.value().inputs.is_valid()
                    {
                        plan.value().inputs.ancestors();
                    }
                })
                .await
            }
            Reader::Task => read::<ToTask>(&parts, drop).await,
            Reader::User => read::<ToUser>(&parts, drop).await,
        }
    })
}

/// A stream for each message of a JSON array, with data after it.
fn streams<M: Serialize + DeserializeOwned>(reader: Reader, messages: &Value) -> Vec<Vec<u8>> {
    let data = Part::Data(2, 0, b"output".to_vec().into());
    let stream = |message| cbor::encode(&(reader, [Part::message::<M>(message), data.clone()]));
    messages.as_array().unwrap().iter().map(stream).collect()
}

fn offer() -> Value {
    let node = key(1).id();
    let hash = node.0;
    let grant = key(1).sign::<Grant>(example(&json!({
        "term": 3, "job": 7, "attempt": 2, "home": node, "node": node, "incarnation": 4,
        "gpus": [["GPU-1", 9]], "key": {"term": 3, "seq": 4}, "ttl_ms": 20_000,
    })));
    let wanted = json!({"folder": "", "patterns": ["runs"], "bytes_max": 100});
    let command = json!({
        "args": ["python"], "env": [["A", "1"]], "chdir": "src", "stdin": true,
        "time_limit": {"secs": 60, "warning": {"signal": 10, "before_secs": 5}},
        "contact_limit": 300, "files": {"manifest": hash, "folder": "src"},
        "data": [{"manifest": hash, "address": null, "path": "data"}],
        "carried": {"wanted": wanted, "latest": hash}, "image": {"name": "busybox"},
    });
    let indexes = json!([{"first": 0, "last": 40, "step": 2}]);
    let mandate = key(2).sign(Mandate::new(
        task().job,
        "ada".into(),
        &Default::default(),
        5,
        b"proof".into(),
    ));
    json!({
        "mandate": Presented::new(mandate, 5, node), "is_from_elsewhere": true,
        "grant": grant, "owner": "ada", "name": "train", "home_name": "alpha", "follow": true,
        "command": command, "epoch": 1, "secret": 5, "asks": true,
        "batch": {"array": 8, "indexes": indexes, "first": 2, "count": 3, "tries": [1, 0]},
        "team": {"job": 7, "rank": 0, "nodes": [{"name": "a", "addresses": ["::1"], "gpus": 1}]},
    })
}

fn task_seeds() -> Vec<Vec<u8>> {
    let task = task();
    let offsets = json!({"stdout": 6, "stderr": 0});
    let to_executor = json!([
        {"Open": offer()}, "Acknowledge", "Figures", "StdinEof", {"Stop": {"now": true}},
        {"Access": {"task": task, "to": {"Process": {"login": "ada"}}, "secret": 5}},
        {"Attach": {"task": task, "follow": offsets}}, {"Files": {"tasks": [task]}},
        {"HomeConfirmed": {"at": 7, "port": 29_500, "addresses": ["10.0.0.1"]}},
        {"View": {"task": task, "stdout": 0, "stderr": null, "follow": true, "tail": 10}},
    ]);
    let to_home = json!([
        {"Accepted": {"since": 5}}, "Accessed", "Enough", "Unknown", {"StdinTaken": 8},
        {"Attached": {"since": 5, "stdin_taken": 4, "stdin_received": 8}},
        {"ConfirmHome": {"at": 7}}, {"TailStart": offsets}, {"NoAccess": "PortClosed"},
        {"Ended": {"outcome": {"kind": "signaled", "signal": 9}, "at": 9}},
        {"Ended": {"outcome": {"kind": "failed", "why": "a", "time_limit_secs": 9}, "at": 9}},
        {"Ended": {"outcome": {"kind": "batch", "ended": [[0, 20, 0], [265, 20, 0]]}, "at": 9}},
        {"Gap": {"output": "stdout", "from": 0, "to": 9}}, {"Preparing": {"what": "torch"}},
        {"Figures": [{"uuid": "GPU-1", "utilization": 3, "processes": [[1, 2]]}]},
        {"Files": {"removed": [[task, "old"]]}},
        {"Refused": {"kind": "old_term", "newest": 4}},
    ]);
    let size = json!({"rows": 24, "columns": 80});
    let to_task = json!([
        {"Run": {"args": ["sh"], "env": [["A", "1"]], "terminal": size}},
        {"Ssh": {"key": "ssh-ed25519 AAAA"}}, {"Resize": size}, "InputEnd",
    ]);
    let to_user = json!([{"Ended": {"kind": "exited", "code": 3}}, {"Failed": "no"}, "Ready"]);
    [
        streams::<ToExecutor>(Reader::Executor, &to_executor),
        streams::<ToHome>(Reader::Home, &to_home),
        streams::<ToTask>(Reader::Task, &to_task),
        streams::<ToUser>(Reader::User, &to_user),
    ]
    .concat()
}

fn file_seeds() -> Vec<Vec<u8>> {
    let task = task();
    let node = key(2).id();
    let hash = node.0;
    let permit = key(1).sign::<Permit>(example(&json!({"manifest": hash, "node": node})));
    let stages =
        [vec![], vec![0]].map(|after| json!({"id": task.job, "after": after, "is_named": true}));
    let plan = json!({"account": "ada", "proof": [], "pipeline": {"stages": stages}});
    let plan = key(1).sign::<Plan>(example(&plan));
    let to_stage = json!([{"Locate": task.job}, {"Renew": [task.job]}, {"Results": [plan, task]}]);
    let to_source = json!([
        {"ForJob": 7}, {"ForTask": task}, {"DataForTask": [task, hash]}, {"Permitted": permit},
        {"Carry": {"job": 7, "manifest": hash}}, {"InTask": {"task": task, "secret": 5}},
        {"Contents": {"entries": [[0, 2]], "skip": 1, "known": [4]}}, {"Changed": 1}, "Done",
        {"DataForJob": [7, hash]},
    ]);
    let to_fetcher = json!([{"Sending": 6}, {"Known": 4}, {"Permit": permit}]);
    let to_folder = json!([
        {"List": "runs"}, {"Put": {"manifest": hash, "to": "a"}}, "Written",
        {"Get": {"folder": "", "patterns": ["*.pt"], "changed": true, "bytes_max": 9}},
    ]);
    let entry = json!({"name": "a", "kind": "file", "size": 1, "modified": 5});
    let from_folder = json!([
        {"Listed": {"entries": [entry], "is_cut": false}}, {"Reading": 4}, {"Written": ["a"]},
        {"Found": {"manifest": hash, "left_out": [["a", "a link"]]}},
    ]);
    let to_editor = json!([
        {"DescribeProject": {"tag": 5}}, {"ApplyEdits": {"manifest": hash, "bytes_max": 9}},
        "ListResults",
    ]);
    let from_editor = json!([
        {"Common": [["a", {"File": [hash, 420]}], ["b", "Folder"]]}, "Ready", {"Results": "abc"},
        {"Project": {"tag": 5, "root": "/a", "start": "", "results": ["runs"], "places": ["d"]}},
        {"Applied": {"tags": [5, 6], "written": 1, "bytes": 2, "deleted": 0, "skipped": []}},
    ]);
    [
        streams::<EditRequest>(Reader::Edits, &to_editor),
        streams::<EditAnswer>(Reader::EditsClient, &from_editor),
        streams::<ToSource>(Reader::Source, &to_source),
        streams::<ToStage>(Reader::Stage, &to_stage),
        streams::<ToFetcher>(Reader::Fetcher, &to_fetcher),
        streams::<ToFolder>(Reader::Folder, &to_folder),
        streams::<FromFolder>(Reader::FolderClient, &from_folder),
    ]
    .concat()
}

fn service_seeds() -> Vec<Vec<u8>> {
    let task = task();
    let pass = json!({"account": "ada", "proof": [], "service": ["bob", "chat"]});
    let pass = key(1).sign::<Pass>(example(&pass));
    let asks = json!([
        {"Await": {"job": 7, "by": {"Account": "ada"}}}, {"Follow": {"task": task, "secret": 5}},
        {"Connect": {"task": task, "owner": "bob", "by": {"Job": pass}, "purpose": "request"}},
    ]);
    streams::<Ask>(Reader::Service, &asks)
}

/// Each frame twice: with a length that always fits, and with one that mutations change.
fn plain_seeds() -> Vec<Vec<u8>> {
    let presence = key(2).sign::<Presence>(example(&json!({"instance": 7, "age_ms": 1_000})));
    let address = "/ip6/2001:db8::1/udp/47600/quic-v1";
    let frames = [
        (Reader::Link, ByteBuf::from(*include_bytes!("../wire/golden/ping.cbor"))),
        (Reader::Observed, address.parse::<Multiaddr>().unwrap().to_vec().into()),
        (Reader::Presence, encoded(&(presence, address))),
    ];
    let seed = |(reader, body): (Reader, ByteBuf)| {
        let frame = Part::Frame(body);
        let raw = Part::Raw(frame.bytes().into());
        cbor::encode(&(reader, [frame, raw]))
    };
    frames.map(seed).into()
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = [task_seeds(), file_seeds(), service_seeds(), plain_seeds()].concat();
    let frame = |kind, json: &Value| Part::Attach(kind, json.to_string().into_bytes().into());
    let gap = frame(18, &json!({"output": "stdout", "from": 0, "to": 9}));
    let jobs: Vec<Value> = serde_json::from_str(include_str!("../cli/golden/jobs.json")).unwrap();
    for job in &jobs {
        let parts = [frame(16, &json!("output")), gap.clone(), frame(19, job)];
        seeds.push(cbor::encode(&(Reader::Attached, parts)));
    }
    let done = Part::message::<ToSource>(&json!("Done"));
    for (reader, part) in [(Reader::Attached, gap), (Reader::Source, done)] {
        seeds.push(cbor::encode(&(reader, [Part::Raw(part.bytes().into())])));
    }
    seeds
}
