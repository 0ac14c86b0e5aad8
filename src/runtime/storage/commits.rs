//! Saves the git commits that a task has made in a bundle, which is a result like any other file.
//!
//! `.git` itself never leaves a node, because its settings can name programs. For the same reason,
//! no git is run here. `man gitformat-bundle` and `man gitformat-pack` describe the formats.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write};

use digest_io::IoWrapper;
use flate2::Compression;
use flate2::read::ZlibDecoder;
use flate2::write::ZlibEncoder;
use rustix::fs::FileType;
use sha1::{Digest, Sha1};
use sha2::Sha256;
use sha2::digest::Update;

use super::changes::Change;
use super::copies::GIT;
use super::work_folder::WorkFolder;
use crate::best_effort;
use crate::fs::below::{create_file_in, open_below, open_file_below};
use crate::fs::walk::Walk;
use crate::model::files::join;

/// Most files that a task may write in `.git`, and most bytes of its loose objects.
const FILES_MAX: usize = 1_000_000;
const OBJECT_BYTES_MAX: u64 = 4_000_000_000;

/// Most bytes of a file with references.
const REFERENCES_MAX: u64 = 64 * 1024 * 1024;

/// The signature and the version of a pack. The number of its objects follows.
const PACK: &[u8; 8] = b"PACK\0\0\0\x02";

/// The types of objects, in the order of their numbers in a pack.
const TYPES: [&str; 4] = ["commit", "tree", "blob", "tag"];

/// What a task has added to one repository. The paths are those in its project.
#[derive(Default)]
struct Added {
    loose_objects: Vec<Vec<u8>>,
    packs: Vec<Vec<u8>>,
    /// The ids of objects, by the names of branches and tags.
    references: BTreeMap<String, String>,
}

/// All methods block.
impl WorkFolder {
    /// Writes `commits-TASK.bundle` into each repository of the project that has new commits.
    pub(crate) fn bundle_new_commits(&self, task: &str) -> io::Result<()> {
        let Some(copies) = &self.changes.copies else { return Ok(()) };
        for repository in copies.repositories() {
            let added = self.added_to(&join(repository, GIT))?;
            let Some(id) = added.references.values().next() else { continue };
            if added.loose_objects.is_empty() && added.packs.is_empty() {
                continue;
            }

            let folder = open_below(&self.top.folder, repository)?;
            let name = format!("commits-{task}.bundle");
            let bundle = create_file_in(&folder, &name, self.owner)?;

            let written = if id.len() == 2 * Sha1::output_size() {
                self.write_bundle::<Sha1>("# v2 git bundle\n", &added, &bundle)
            } else {
                let header = "# v3 git bundle\n@object-format=sha256\n";
                self.write_bundle::<Sha256>(header, &added, &bundle)
            };
            written.inspect_err(|_| best_effort::unlink(&folder, &name))?;
        }
        Ok(())
    }

    fn added_to(&self, git: &[u8]) -> io::Result<Added> {
        let mut added = Added::default();
        // The task may have removed or replaced the folder.
        let Ok(mut walk) = Walk::new(&self.top.folder, git) else { return Ok(added) };
        while let Some(visited) = walk.next().transpose()? {
            let found = visited.stat()?;
            let name = String::from_utf8_lossy(&visited.path[git.len() + 1..]).into_owned();
            let parts: Vec<&str> = name.split('/').collect();
            let file_type = FileType::from_raw_mode(found.st_mode);
            if file_type == FileType::Directory && matches!(parts[0], "objects" | "refs") {
                walk.enter(&visited)?;
            }
            if file_type != FileType::RegularFile
                || self.changes.of(&visited.path, &found) != Change::Written
            {
                continue;
            }

            match parts[..] {
                // git touches a pack whose objects it would otherwise write again.
                ["objects", "pack", pack]
                    if pack.ends_with(".pack") && !self.changes.was_given(&visited.path) =>
                {
                    added.packs.push(visited.path);
                }
                ["objects", start, rest] if is_id(&format!("{start}{rest}")) => {
                    added.loose_objects.push(visited.path);
                }
                ["HEAD" | "packed-refs"] | ["refs", ..] => {
                    let text = self.read_references(&visited.path)?;
                    added.note_references(&name, &text);
                }
                _ => {}
            }
            if added.loose_objects.len() + added.references.len() > FILES_MAX {
                return Err(io::Error::other(format!("they have more than {FILES_MAX} objects")));
            }
        }
        Ok(added)
    }

    fn open_own(&self, path: &[u8]) -> io::Result<File> {
        Ok(open_file_below(&self.top.folder, path, self.owner.map(|(user, _)| user))?.0)
    }

    fn read_references(&self, path: &[u8]) -> io::Result<String> {
        let mut bytes = Vec::new();
        self.open_own(path)?.take(REFERENCES_MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// The bundle names no prerequisites. `git fetch` checks that its user has the parents.
    fn write_bundle<Hash: Digest + Update>(
        &self,
        header: &str,
        added: &Added,
        mut bundle: &File,
    ) -> io::Result<()> {
        let mut writer = BufWriter::new(bundle);
        writer.write_all(header.as_bytes())?;
        for (name, id) in &added.references {
            writeln!(writer, "{id} {name}")?;
        }
        writeln!(writer)?;
        let pack_start = writer.stream_position()?;

        let mut count = added.loose_objects.len() as u32;
        for pack in &added.packs {
            count = count.saturating_add(read_count(&mut self.open_own(pack)?)?);
        }
        writer.write_all(PACK)?;
        writer.write_all(&count.to_be_bytes())?;

        // An object in a pack refers to others by their distance, so packs can be joined.
        for pack in &added.packs {
            let mut file = self.open_own(pack)?;
            read_count(&mut file)?;
            let others = file.stream_position()? + <Hash as Digest>::output_size() as u64;
            let objects = file.metadata()?.len().saturating_sub(others);
            io::copy(&mut file.take(objects), &mut writer)?;
        }
        let mut room = OBJECT_BYTES_MAX;
        for object in &added.loose_objects {
            pack_object(self.open_own(object)?, &mut room, &mut writer)?;
        }
        writer.flush()?;

        let mut checksum = IoWrapper(Hash::new());
        bundle.seek(io::SeekFrom::Start(pack_start))?;
        io::copy(&mut bundle, &mut checksum)?;
        bundle.write_all(&checksum.0.finalize())
    }
}

impl Added {
    /// `text` is that of the file with this path in `.git`. A file for one reference overrides the
    /// list of all references.
    fn note_references(&mut self, path: &str, text: &str) {
        let is_own = |id: &str, name: &str| is_id(id) && !name.starts_with("refs/remotes/");
        if path == "packed-refs" {
            let listed = text.lines().filter_map(|line| line.split_once(' '));
            for (id, name) in listed.filter(|(id, name)| is_own(id, name)) {
                self.references.entry(name.to_owned()).or_insert_with(|| id.to_owned());
            }
        } else if is_own(text.trim_end(), path) && !path.contains(char::is_control) {
            self.references.insert(path.to_owned(), text.trim_end().to_owned());
        }
    }
}

fn is_id(text: &str) -> bool {
    [Sha1::output_size(), Sha256::output_size()].map(|bytes| 2 * bytes).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Reads the header of a pack, and returns the number of its objects.
fn read_count(pack: &mut File) -> io::Result<u32> {
    let mut signature = [0; PACK.len()];
    let mut count = [0; 4];
    pack.read_exact(&mut signature)?;
    pack.read_exact(&mut count)?;
    if signature != *PACK {
        return Err(io::Error::other("a pack has an unknown format"));
    }
    Ok(u32::from_be_bytes(count))
}

/// Converts a loose object into an entry of a pack. Its size is taken from `room`.
fn pack_object(loose: impl Read, room: &mut u64, pack: &mut impl Write) -> io::Result<()> {
    let damaged = || io::Error::other("an object is damaged");
    let mut object = BufReader::new(ZlibDecoder::new(loose));
    let mut header = Vec::new();
    object.by_ref().take(32).read_until(0, &mut header)?;
    let header = String::from_utf8_lossy(&header);
    let (name, size) = header.trim_end_matches('\0').split_once(' ').ok_or_else(damaged)?;
    let number = TYPES.iter().position(|known| *known == name).ok_or_else(damaged)? + 1;
    let size: u64 = size.parse().map_err(|_| damaged())?;
    *room = room.checked_sub(size).ok_or_else(|| io::Error::other("they have more than 4 GB"))?;

    // The first byte has the type and four bits of the size, and each further byte seven bits.
    let mut byte = (number as u8) << 4 | (size & 0x0f) as u8;
    let mut rest = size >> 4;
    while rest > 0 {
        pack.write_all(&[byte | 0x80])?;
        byte = (rest & 0x7f) as u8;
        rest >>= 7;
    }
    pack.write_all(&[byte])?;

    let mut compressed = ZlibEncoder::new(pack, Compression::fast());
    if io::copy(&mut object.take(size), &mut compressed)? != size {
        return Err(damaged());
    }
    compressed.finish().map(drop)
}
