//! What a daemon reads about tasks and their files: the files in a task's folder, output with its
//! checksums and times, rows of the archive, lists of sent files, and the journal of results.

use std::fs::{self, File};
use std::path::Path;

use ciborium::cbor;
use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::json;

use super::files::manifest;
use super::folder::{self, Content, Files, Scratch};
use super::{block_on, encoded, example, key};
use crate::content::{Checksums, Destination, Selection, Store, hash};
use crate::core::executor::ledger::LeaseRecord;
use crate::model::cbor;
use crate::model::replica::TaskHome;
use crate::model::stream::{Latest, Offsets, Output};
use crate::model::task::TaskId;
use crate::model::time::WallTime;
use crate::runtime::{
    Chunk, Copies, Ending, Given, Record, TaskFiles, WorkFolder, decode_task_folder,
};
use crate::wire::codec;

const ROWS: TableDefinition<'_, (u64, u64), &[u8]> = TableDefinition::new("tasks");
type Outputs<'a> = (&'a [u8], &'a [u8]);
const OUTPUTS: TableDefinition<'_, (u64, u64), Outputs<'static>> = TableDefinition::new("outputs");

/// Bytes of a checksum in the archive and beside output.
const SUM: usize = 12;

#[derive(Debug, Serialize, Deserialize)]
enum Stored {
    /// A row of the archive, which gets its checksums, and its standard output.
    Archived { record: ByteBuf, stdout: ByteBuf },
    /// The journal of the results that a client has written.
    Delivered(ByteBuf),
    /// The folder of a task, and what a user asks of its output.
    Folder { files: Files, from: u64, lines: u64, since: WallTime },
    /// The store of contents, with the lists of what user 1000 has sent.
    Sent(Files),
}

pub(super) fn run(input: &[u8]) -> bool {
    let Ok(stored) = cbor::decode(input) else { return false };
    let scratch = Scratch::new();
    let root = &scratch.path;
    match stored {
        Stored::Archived { record, stdout } => block_on(archived(root, &record, &stdout)),
        Stored::Delivered(journal) => delivered(root, &journal),
        Stored::Folder { files, from, lines, since } => {
            let latest = Latest { lines: Some(lines), since: Some(since) };
            block_on(task_folder(root, &files, from, latest)).is_some()
        }
        Stored::Sent(files) => {
            folder::write(root, &files);
            let Ok(store) = Store::open(root.clone(), None) else { return false };
            let name = hash(&cbor::encode(&manifest()));
            block_on(async { store.of_user(Some(1000)).await.ok()?.manifest(name).await.ok()? })
                .is_some()
        }
    }
}

async fn archived(root: &Path, record: &[u8], stdout: &[u8]) -> bool {
    let Ok(Record { task, .. }) = cbor::decode(record) else { return false };
    let mut row = [record, &hash(stdout).0[..SUM], &hash(b"").0[..SUM]].concat();
    row.extend_from_slice(&hash(&row).0[..SUM]);
    let database = redb::Database::create(root.join("ended.redb")).unwrap();
    let write = database.begin_write().unwrap();
    let at = (task.job.bits(), task.attempt.0);
    write.open_table(ROWS).unwrap().insert(at, row.as_slice()).unwrap();
    write.open_table(OUTPUTS).unwrap().insert(at, (stdout, &[][..])).unwrap();
    write.commit().unwrap();
    drop(database);
    matches!(TaskFiles::open(root.into()).unwrap().archived(task).await, Ok(Some(_)))
}

fn delivered(root: &Path, journal: &[u8]) -> bool {
    let path = root.join("journal");
    fs::write(&path, journal).unwrap();
    let destination = Destination::new(File::open(root).unwrap().into(), Selection::everything());
    let journal = File::options().read(true).append(true).open(path).unwrap();
    destination.continue_with(journal).is_ok() && destination.take_receipt().files > 0
}

/// Does not call `TaskFiles::recover`: that kills the processes which a damaged folder names.
async fn task_folder(root: &Path, files: &Files, from: u64, latest: Latest) -> Option<()> {
    #[derive(Deserialize)]
    struct About {
        about: ByteBuf,
    }

    let task: TaskId = example(&json!({"job": 7, "attempt": 1}));
    let tasks = TaskFiles::open(root.into()).unwrap();
    let path = tasks.folder(task);
    fs::create_dir_all(path.join("work/project")).unwrap();
    folder::write(&path, files);
    let read = |name| fs::read(path.join(name)).ok();

    decode_task_folder(&path).then_some(())?;
    codec::decode::<LeaseRecord>(&cbor::decode::<About>(&read("begun")?).ok()?.about).ok()?;
    cbor::decode::<TaskHome>(&read("home")?).ok()?;
    let ending: Ending = cbor::decode(&read("outcome")?).ok()?;
    read_output(&tasks, task, from, ending.totals).await?;
    tasks.latest(tasks.outputs(task), ending.totals, latest).await.ok()?;
    let opened = WorkFolder::open(path.clone(), None).ok()??;
    opened.changes.deleted(&opened.top.folder, |_| true);
    Checksums::of(&opened).damaged(b"", &manifest()).is_empty().then_some(())
}

/// Reads to the end, as a stream does. Returns `None` if a part is damaged.
async fn read_output(tasks: &TaskFiles, task: TaskId, from: u64, totals: Offsets) -> Option<()> {
    let mut outputs = tasks.outputs(task);
    let mut offset = from;
    let mut is_intact = true;
    loop {
        let read = tasks.read(outputs, Output::Stdout, offset, totals.stdout, vec![0; 4096], 0);
        let (kept, chunk, _) = read.await.ok()?;
        outputs = kept;
        is_intact &= !matches!(chunk, Chunk::Damaged(_));
        let next = match chunk {
            Chunk::Data(length) => offset + length as u64,
            Chunk::Gap(to) | Chunk::Damaged(to) => to,
            Chunk::Empty => return is_intact.then_some(()),
        };
        assert!(next > offset, "a reader would stay at offset {offset} for ever");
        offset = next;
    }
}

fn plain(bytes: impl Into<Vec<u8>>) -> Content {
    Content::Plain(bytes.into().into())
}

/// The folder of a task of the last release, with a project and two segments of output.
fn folder_seeds(released: &Path) -> Vec<Stored> {
    let mut files = folder::read(&released.join("tasks/64tp0ywqt0kh.1"), &["begun"]);
    let output = b"one\ntwo\nthree\n";
    let sums = [&(output.len() as u32).to_le_bytes(), &hash(output).0[..SUM]].concat();
    let times = [1_000, 0, 20_000, 8].map(u64::to_le_bytes).concat();
    let ending: Ending = example(&json!({
        "outcome": {"kind": "exited", "code": 3}, "totals": {"stdout": 114, "stderr": 0}, "at": 9,
    }));
    let entries = vec![(ByteBuf::from("data"), 1), (ByteBuf::from("src"), 2)];
    let copies = Copies::new(entries, vec![Given::Copy(5), Given::Folder], (5, 0));
    let known = encoded(&[((None::<u32>, ByteBuf::from("data")), hash(b"one"))]);
    let more = [
        ("checksums", Content::Lists(vec![known])),
        ("home", plain(cbor::encode(&TaskHome::from(key(1).id())))),
        ("outcome", plain(cbor::encode(&ending))),
        ("removed", plain(cbor::encode(&[ByteBuf::from("data")]))),
        ("start", plain(cbor::encode(&["src", "/home/ada"].map(ByteBuf::from)))),
        ("stderr", plain("")),
        ("stdout", plain(*output)),
        ("stdout.100", plain(*output)),
        ("stdout.sums", plain(sums)),
        ("stdout.times", plain(times)),
        ("work/project/data", plain("one")),
    ];
    files.extend(more.map(|(name, content)| (name.into(), content)));
    let mut with_copies = files.clone();
    with_copies.insert("copies".into(), plain(cbor::encode(&copies)));
    // Only a supervisor without a process namespace has an heir.
    let begun = fs::read(released.join("tasks/64tp0ywqt0kh.1/begun")).unwrap();
    let about = cbor::decode::<ciborium::Value>(&begun).unwrap();
    let process = json!({"pid": 70, "started": 900});
    let trail = json!({"supervisor": process, "heir": process});
    with_copies
        .insert("begun".into(), plain([cbor::encode(&about), cbor::encode(&trail)].concat()));
    let seed = |files| Stored::Folder { files, from: 0, lines: 4, since: WallTime(15_000) };
    vec![seed(files), seed(with_copies)]
}

fn archive_seeds(released: &Path) -> Vec<Stored> {
    let database = redb::Database::open(released.join("tasks/ended.redb")).unwrap();
    let rows = database.begin_read().unwrap().open_table(ROWS).unwrap();
    let seed = |row: &[u8]| {
        let record = encoded(&cbor::decode::<Record>(row).unwrap());
        Stored::Archived { record, stdout: ByteBuf::from("out\n") }
    };
    rows.iter().unwrap().map(|row| seed(row.unwrap().1.value())).collect()
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let released = Scratch::released();
    let mut seeds = folder_seeds(&released.path);
    seeds.extend(archive_seeds(&released.path));

    let own = |path| {
        let path = ByteBuf::from(path);
        let kind = &manifest().entries[0].kind;
        let own = cbor!({
            "path" => path, "stamp" => (1, (5, 0)), "kind" => kind, "attempt" => 1,
        });
        cbor::encode(&(path, own.unwrap()))
    };
    seeds.push(Stored::Delivered([own("data"), own("runs/last.pt")].concat().into()));

    let manifest = cbor::encode(&manifest());
    let name = hash(&manifest);
    seeds.push(Stored::Sent(Files::from([
        ("senders/1000".into(), plain(cbor::encode(&[name]))),
        ("senders/1000.results".into(), plain(cbor::encode(&["tasks/64tp0ywqt0kh.1"]))),
        (format!("manifests/{name}"), plain(manifest)),
    ])));
    seeds.iter().map(cbor::encode).collect()
}
