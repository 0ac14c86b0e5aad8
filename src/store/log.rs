//! A list of commits in two files with the same bytes, so that damage to one of them loses nothing.
//!
//! A commit is flushed to `log`. Then it is written to `log.copy`, and the new length to `end`,
//! both without a flush. An incomplete commit after that length was never acknowledged. Each is a
//! frame:
//!
//! | bytes | contents |
//! | --- | --- |
//! | 8 | a random marker, the same in the whole file, to find the frame after damage (as in Avro) |
//! | 8 | the length of the commit, little-endian |
//! | 16 | BLAKE3 of the marker and the commit |
//! | length | the commit |

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rand::TryRng as _;
use rand::rngs::SysRng;

use crate::best_effort;

/// The files in the folder of a log.
pub(super) const NAMES: [&str; 2] = ["log", "log.copy"];

/// The file with one frame that says how long they are at least.
const END: &str = "end";

/// The file that is about to replace them.
const NEW: &str = "log.new";

/// Bytes of a frame before its commit.
const HEAD: usize = 32;

type Marker = [u8; 8];

/// An open log.
#[derive(Debug)]
pub(super) struct Log {
    folder: PathBuf,
    files: [File; 2],
    end_file: File,
    /// `None` if no frame can be read.
    marker: Option<Marker>,
    /// Where the next frame goes.
    end: u64,
}

/// What was wrong with a log.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// For each file, the first frame that was damaged and is valid in the other one.
    pub(super) repaired: [Option<u64>; 2],
    /// The last place where both files are damaged.
    pub(super) lost: Option<u64>,
}

impl Log {
    /// Whether this folder has a log, or a part of one.
    pub(super) fn exists(folder: &Path) -> io::Result<bool> {
        [NAMES[0], NAMES[1], END]
            .iter()
            .try_fold(false, |found, name| Ok(found || fs::exists(folder.join(name))?))
    }

    /// Opens a log. [`Self::recover`] must follow before anything is appended.
    pub(super) fn open(folder: &Path) -> io::Result<Self> {
        // Left by a daemon that was killed.
        best_effort::remove_file(folder.join(NEW));
        let files = [open_private(&folder.join(NAMES[0]))?, open_private(&folder.join(NAMES[1]))?];
        let end_file = open_private(&folder.join(END))?;
        let mut log = Self { folder: folder.into(), files, end_file, marker: None, end: 0 };
        if let Ok(Some(frame)) = read_frame(&log.end_file, 0, None)
            && let ([marker, .., end], _) = frame.as_chunks()
        {
            // Files from a backup may have another marker.
            let first = log.files.iter().filter_map(|file| read_frame(file, 0, None).ok()?);
            let first: Vec<Vec<u8>> = first.collect();
            if first.is_empty() || first.iter().any(|frame| frame.starts_with(marker)) {
                (log.marker, log.end) = (Some(*marker), u64::from_le_bytes(*end));
            }
        }
        Ok(log)
    }

    /// Bytes in each file.
    pub(super) const fn size(&self) -> u64 {
        self.end
    }

    /// Calls `each` with every commit and its place. Repairs each file from the other one, and
    /// removes an incomplete commit at the end.
    pub(super) fn recover(
        &mut self,
        mut each: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<Damage> {
        let copied = self.files[1].metadata()?.len();
        let (mut damage, mut at) = (Damage::default(), 0);
        loop {
            let Some(frame) = self.frame(at)? else {
                let next = self.next_frame(at)?;
                if next.is_some() || at < self.end || at == 0 || self.was_copied(at) {
                    damage.lost = Some(at);
                }
                let Some(next) = next else { break };
                at = next;
                continue;
            };
            self.marker = frame.first_chunk().copied();
            each(at, &frame[HEAD..])?;
            let (mut found, end) = (vec![0; frame.len()], at + frame.len() as u64);
            for (index, file) in self.files.iter().enumerate() {
                if file.read_exact_at(&mut found, at).is_err() || found != frame {
                    // After a crash, the copy may lack its end.
                    if index == 0 || end <= copied {
                        damage.repaired[index].get_or_insert(at);
                    }
                    // The disk may be full. The other file still has it.
                    let _ = file.write_all_at(&frame, at);
                }
            }
            at = end;
        }
        if damage.lost.is_none() {
            self.files[0].set_len(at)?;
            if copied > at {
                self.files[1].set_len(at)?;
            }
            self.files[0].sync_data()?;
            File::open(&self.folder)?.sync_all()?;
            self.set_end(at);
        }
        Ok(damage)
    }

    /// Whether a frame begins here in the copy. It was flushed then, even if `end` is behind.
    fn was_copied(&self, at: u64) -> bool {
        let mut found = Marker::default();
        self.files[1].read_exact_at(&mut found, at).is_ok() && self.marker == Some(found)
    }

    /// Everything up to here is on disk.
    fn set_end(&mut self, end: u64) {
        self.end = end;
        // If an earlier length stays, less damage is noticed.
        let _ = self
            .end_file
            .write_all_at(&frame(self.marker.unwrap_or_default(), &end.to_le_bytes()), 0);
    }

    /// The commit at a place that [`Self::recover`] has named.
    pub(super) fn read(&self, at: u64) -> io::Result<Vec<u8>> {
        Ok(self.frame(at)?.ok_or(io::ErrorKind::InvalidData)?.split_off(HEAD))
    }

    /// The frame that begins here, from a file in which it is valid.
    fn frame(&self, at: u64) -> io::Result<Option<Vec<u8>>> {
        match read_frame(&self.files[0], at, self.marker) {
            Ok(Some(frame)) => Ok(Some(frame)),
            first => read_frame(&self.files[1], at, self.marker)?.map_or(first, |it| Ok(Some(it))),
        }
    }

    /// Where the next valid frame begins after a damaged one.
    fn next_frame(&self, after: u64) -> io::Result<Option<u64>> {
        let mut found = Vec::new();
        for mut file in &self.files {
            file.seek(io::SeekFrom::Start(after))?;
            let (size, mut window) = (file.metadata()?.len(), 0_u128);
            for (last, byte) in (after..).zip(io::BufReader::new(file).bytes()) {
                // The last 16 bytes: perhaps a marker and a length.
                window = window >> 8 | u128::from(byte?) << 120;
                let (marker, len) = ((window as u64).to_le_bytes(), (window >> 64) as u64);
                if last > after + 15
                    && (1..size).contains(&len)
                    && self.marker.is_none_or(|known| known == marker)
                    && read_frame(file, last - 15, self.marker)?.is_some()
                {
                    found.push(last - 15);
                    break;
                }
            }
        }
        Ok(found.into_iter().min())
    }

    /// Adds a commit, which is on disk on return. After a failure, the next one replaces it.
    pub(super) fn append(&mut self, commit: &[u8]) -> io::Result<()> {
        let frame = frame(self.marker.ok_or(io::ErrorKind::InvalidData)?, commit);
        self.files[0].write_all_at(&frame, self.end)?;
        self.files[0].sync_data()?;
        if let Err(error) = self.files[1].write_all_at(&frame, self.end) {
            tracing::debug!(%error, "cannot write the copy of the database; it is repaired later");
        }
        self.set_end(self.end + frame.len() as u64);
        Ok(())
    }

    /// Creates a log with these commits. It replaces the one in the folder, which has to be opened
    /// again, also if this fails.
    pub(super) fn create(
        folder: &Path,
        commits: impl IntoIterator<Item = io::Result<Vec<u8>>>,
    ) -> io::Result<()> {
        let (new, mut marker) = (folder.join(NEW), Marker::default());
        SysRng.try_fill_bytes(&mut marker).map_err(io::Error::other)?;
        let write = || {
            let mut file = open_private(&new)?;
            file.set_len(0)?;
            for commit in commits {
                io::Write::write_all(&mut file, &frame(marker, &commit?))?;
            }
            file.sync_data()?;
            // They do not match the new file. `recover` makes others.
            for name in [END, NAMES[1]] {
                match fs::remove_file(folder.join(name)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => {}
                }
            }
            File::open(folder)?.sync_all()?;
            fs::rename(&new, folder.join(NAMES[0]))
        };
        write().inspect_err(|_| best_effort::remove_file(&new))
    }
}

/// Opens or creates a file that only its owner can read: it contains what users submit.
pub(super) fn open_private(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

fn frame(marker: Marker, commit: &[u8]) -> Vec<u8> {
    let len = (commit.len() as u64).to_le_bytes();
    [&marker, &len, &checksum(marker, commit)[..16], commit].concat()
}

fn checksum(marker: Marker, commit: &[u8]) -> [u8; 32] {
    blake3::Hasher::new().update(&marker).update(commit).finalize().into()
}

/// `None` if no valid frame begins here.
fn read_frame(file: &File, at: u64, expected: Option<Marker>) -> io::Result<Option<Vec<u8>>> {
    let Some(room) = file.metadata()?.len().checked_sub(at + HEAD as u64) else { return Ok(None) };
    let mut head = [[0; 8]; 2];
    file.read_exact_at(head.as_flattened_mut(), at)?;
    let (marker, len) = (head[0], u64::from_le_bytes(head[1]));
    if len > room || expected.is_some_and(|expected| expected != marker) {
        return Ok(None);
    }
    let mut frame = vec![0; HEAD + len as usize];
    file.read_exact_at(&mut frame, at)?;
    Ok((frame[16..HEAD] == checksum(marker, &frame[HEAD..])[..16]).then_some(frame))
}
