//! The files of the history: lines of JSON with a checksum, in one file for each hour or day.
//!
//! Appending takes microseconds and survives `kill -9`, a damaged line costs only itself, and old
//! records are removed by removing files. All calls may block.

use std::fs::{self, File, OpenOptions};
use std::io::Seek as _;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::NodeRef;
use crate::best_effort;
use crate::fs::create_private_folder;
use crate::model::id::NodeId;
use crate::model::time::WallTime;

const HOUR: u64 = 3_600_000;
pub(super) const DAY: u64 = 24 * HOUR;

/// Bytes of a line. That of a task with 128 GPUs has about 30 kB.
const LINE_MAX: u64 = 256 * 1024;

const CHECKSUM_DIGITS: usize = 8;

/// The file in the copy from a temporary node that has the name of that node.
const TEMPORARY: &str = "temporary";

/// A place in the usage: the start of a file, and an offset in it.
pub(crate) type UsagePosition = (WallTime, u64);

/// One kind of records.
#[derive(Debug)]
pub(super) struct Series {
    name: &'static str,
    /// Milliseconds of one file.
    period: u64,
    /// Files that are kept besides the present one, and their bytes.
    files_max: usize,
    bytes_max: u64,
}

pub(super) const FINE: Series =
    Series { name: "fine", period: HOUR, files_max: 1, bytes_max: 16 << 20 };
pub(super) const COARSE: Series =
    Series { name: "coarse", period: DAY, files_max: 31, bytes_max: 128 << 20 };
pub(super) const USAGE: Series =
    Series { name: "usage", period: DAY, files_max: 400, bytes_max: 512 << 20 };
/// The copy of the usage of another node.
const COPY: Series = Series { bytes_max: 64 << 20, ..USAGE };
pub(super) const ALL: [Series; 3] = [FINE, COARSE, USAGE];

/// The folder with the files. One is named after its series and its start: `usage-1798243200`.
#[derive(Debug)]
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new(path: PathBuf) -> Self {
        Self(path)
    }

    fn file(&self, series: &Series, at: WallTime) -> PathBuf {
        self.0.join(format!("{}-{}", series.name, (at.0 - at.0 % series.period) / 1_000))
    }

    /// The file that says until when records were removed.
    fn marker(&self, series: &Series) -> PathBuf {
        self.0.join(format!("{}.removed", series.name))
    }

    pub(super) fn append(
        &self,
        series: &Series,
        records: &[impl Serialize],
        at: WallTime,
    ) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        let mut lines = Vec::new();
        for record in records {
            // The line break comes first, so that it ends a line that a crash has cut off.
            lines.push(b'\n');
            let json = serde_json::to_vec(record)?;
            lines.extend([checksum(&json).as_bytes(), b" ", &json].concat());
        }
        let open = || OpenOptions::new().create(true).append(true).open(self.file(series, at));
        let mut file = match open() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                fs::DirBuilder::new().mode(0o700).create(&self.0)?;
                open()?
            }
            file => file?,
        };
        file.write_all(&lines)
    }

    /// The folder with the copy of another node's usage.
    pub(super) fn copy_of(&self, node: NodeId) -> Self {
        Self(self.0.join(format!("of-{node}")))
    }

    /// Marks a copy as that of a temporary node. The mesh forgets such a node, so the mark has its
    /// name.
    pub(super) fn mark_temporary(&self, name: &str) -> io::Result<()> {
        let mark = self.0.join(TEMPORARY);
        if fs::read(&mark).is_ok_and(|marked| marked == name.as_bytes()) {
            return Ok(());
        }
        fs::write(mark, name)
    }

    /// The copies from temporary nodes, with the ids and names of those nodes.
    pub(super) fn temporary_copies(&self) -> Vec<(NodeRef, Self)> {
        let copy = |entry: fs::DirEntry| {
            let id = entry.file_name().to_str()?.strip_prefix("of-")?.parse().ok()?;
            let name = fs::read_to_string(entry.path().join(TEMPORARY)).ok()?;
            Some((NodeRef { id, name }, Self(entry.path())))
        };
        fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(copy).collect()
    }

    /// Removes the copies from temporary nodes that are older than all usage of this node.
    pub(super) fn prune_temporary_copies(&self) {
        let Some(until) = self.removed_until(&USAGE) else { return };
        for (_, copy) in self.temporary_copies() {
            if copy.end().is_ok_and(|(start, _)| start < until) {
                let _ = fs::remove_dir_all(copy.0);
            }
        }
    }

    /// Where the usage ends: the start of its last file, and the length of that.
    pub(super) fn end(&self) -> io::Result<UsagePosition> {
        let Some(start) = self.starts(&USAGE)?.pop() else { return Ok(UsagePosition::default()) };
        Ok((start, self.file(&USAGE, start).metadata()?.len()))
    }

    /// The next bytes of the usage for a copy that ends at a place, and where they belong.
    pub(super) fn piece_after(
        &self,
        end: UsagePosition,
    ) -> io::Result<Option<(UsagePosition, Vec<u8>)>> {
        for start in self.starts(&USAGE)?.into_iter().filter(|start| *start >= end.0) {
            let (mut file, mut bytes) = (File::open(self.file(&USAGE, start))?, Vec::new());
            let offset = file.seek(io::SeekFrom::Start(if start == end.0 { end.1 } else { 0 }))?;
            if file.take(LINE_MAX).read_to_end(&mut bytes)? > 0 {
                return Ok(Some(((start, offset), bytes)));
            }
        }
        Ok(None)
    }

    /// Adds a piece to a copy, if it is the next one. Returns where the copy ends.
    pub(super) fn add_piece(
        &self,
        (start, offset): UsagePosition,
        bytes: &[u8],
        now: WallTime,
    ) -> io::Result<UsagePosition> {
        let end = self.end()?;
        let is_next = (start, offset) == end || start > end.0 && offset == 0;
        let is_valid =
            start.0.is_multiple_of(DAY) && start.0 <= now.0 + DAY && offset < COPY.bytes_max;
        if !is_next || !is_valid || bytes.is_empty() {
            return Ok(end);
        }
        create_private_folder(&self.0)?;
        if offset == 0 {
            self.prune(&COPY, start);
        }
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.file(&COPY, start))?
            .write_all(bytes)?;
        self.end()
    }

    /// Makes the present file survive a loss of power.
    pub(super) fn flush(&self, series: &Series, now: WallTime) -> io::Result<()> {
        match File::open(self.file(series, now)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            file => file?.sync_data().and_then(|()| File::open(&self.0)?.sync_all()),
        }
    }

    /// The starts of the files of a series, the earliest first.
    fn starts(&self, series: &Series) -> io::Result<Vec<WallTime>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let start = |entry: fs::DirEntry| {
            let name = entry.file_name();
            let secs = name.to_str()?.strip_prefix(series.name)?.strip_prefix('-')?;
            secs.parse::<u64>().ok()?.checked_mul(1_000).map(WallTime)
        };
        let mut starts: Vec<WallTime> = entries.flatten().filter_map(start).collect();
        starts.sort_unstable();
        Ok(starts)
    }

    /// Passes on the records of the files that cover these times. Returns how many lines it has
    /// skipped because they are damaged.
    pub(super) fn read<T: DeserializeOwned>(
        &self,
        series: &Series,
        times: RangeInclusive<WallTime>,
        mut each: impl FnMut(T),
    ) -> io::Result<usize> {
        let covers = |start: &WallTime| {
            start <= times.end() && start.0.saturating_add(series.period) > times.start().0
        };
        let mut line = Vec::new();
        let mut damaged = 0;
        for start in self.starts(series)?.into_iter().filter(covers) {
            let mut file = match File::open(self.file(series, start)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => BufReader::new(file?),
            };
            while file.by_ref().take(LINE_MAX).read_until(b'\n', &mut line)? > 0 {
                // After a loss of power, zeros can follow the last line that was written whole.
                let end = line.iter().position(|byte| *byte == 0).unwrap_or(line.len());
                let text = line[..end].trim_ascii();
                match parse(text) {
                    Some(record) => each(record),
                    None => damaged += usize::from(!text.is_empty()),
                }
                line.clear();
            }
        }
        Ok(damaged)
    }

    /// Removes the oldest files beyond the limits. It counts files, not days, so a clock that jumps
    /// ahead removes nothing.
    pub(super) fn prune(&self, series: &Series, now: WallTime) {
        let present = self.file(series, now);
        let starts = self.starts(series).unwrap_or_default().into_iter().rev();
        let mut bytes = 0;
        let mut removed_until = None;
        for (count, start) in (1..).zip(starts.filter(|at| self.file(series, *at) != present)) {
            let file = self.file(series, start);
            bytes += file.metadata().map_or(0, |found| found.len());
            if (count > series.files_max || bytes > series.bytes_max)
                && fs::remove_file(file).is_ok()
            {
                removed_until = removed_until.max(Some(start.0.saturating_add(series.period)));
            }
        }
        if let Some(until) = removed_until {
            best_effort::write(self.marker(series), until.to_string());
        }
    }

    /// The time before which the records of a series were removed, if any were.
    pub(super) fn removed_until(&self, series: &Series) -> Option<WallTime> {
        fs::read_to_string(self.marker(series)).ok()?.trim().parse().ok().map(WallTime)
    }
}

fn checksum(json: &[u8]) -> String {
    blake3::hash(json).to_hex()[..CHECKSUM_DIGITS].to_owned()
}

fn parse<T: DeserializeOwned>(line: &[u8]) -> Option<T> {
    let (sum, json) = (line.get(..CHECKSUM_DIGITS)?, line.get(CHECKSUM_DIGITS + 1..)?);
    (sum == checksum(json).as_bytes()).then(|| serde_json::from_slice(json).ok())?
}
