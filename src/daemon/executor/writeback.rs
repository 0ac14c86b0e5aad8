//! Lets the disk write large results while their tasks still produce them. The end of a task waits
//! until its results are on the disk, and would otherwise begin that work.

use std::io;
use std::path::PathBuf;

use super::local_tasks::Table;
use crate::clock;
use crate::content::{Selection, Source};
use crate::fs::below::open_file_below;
use crate::fs::lane::Lane;
use crate::fs::space::Space;
use crate::fs::writeback;
use crate::model::time::Duration;
use crate::runtime::{TaskFiles, WorkFolder};

/// How often the free space is read while tasks run.
const LOOK_EVERY: Duration = Duration::from_millis(400);

/// Results are searched only if the disk has lost so many free bytes since the last look. Smaller
/// files are left alone.
const BYTES_MIN: u64 = 16 * 1024 * 1024;

/// Searches take at most one part in so many of the time.
const SHARE: u32 = 50;

/// Runs until the daemon stops.
pub(crate) async fn run(files: TaskFiles, table: Table) {
    let (lane, mut free_before) = (Lane::new(1), 0);
    loop {
        table.some_running().await;
        let root = files.root.clone();
        let free = lane.run(move || Space::of(&root)).await.map_or(0, |space| space.free);
        let is_filling = free.saturating_add(BYTES_MIN) <= free_before;
        free_before = free;
        let mut searched = Duration::ZERO;
        for task in table.running().into_iter().filter(|_| is_filling) {
            let Some(wanted) = task.keeping().wanted else { continue };
            let folder = files.folder(task.task);
            let write = move || {
                let began = clock::now();
                let results = large_results(folder, &wanted.patterns);
                let took = clock::now().since(began);
                results.into_iter().flatten().for_each(|file| writeback::begin(&file));
                Ok(took)
            };
            searched += lane.run(write).await.unwrap_or_default();
        }
        tokio::time::sleep(LOOK_EVERY.max(searched * SHARE)).await;
    }
}

/// Opens the large files that a task has written and these patterns name, one at a time. Blocks.
fn large_results(
    task: PathBuf,
    patterns: &[String],
) -> io::Result<impl Iterator<Item = std::fs::File>> {
    let source = Source::changes_in(WorkFolder::open(task, None)?.ok_or(io::ErrorKind::NotFound)?);
    let selection = Selection::new(patterns).map_err(io::Error::other)?;
    let mut found = source.find(&selection).map_err(io::Error::other)?.plain_files().entries;
    found.retain(|entry| entry.kind.content().is_some_and(|(_, size)| size >= BYTES_MIN));
    Ok(found.into_iter().filter_map(move |entry| {
        Some(open_file_below(&source.top.folder, &entry.path, source.owner).ok()?.0)
    }))
}
