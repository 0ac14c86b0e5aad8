//! Keeps the code and the settings of a large project in memory, so that its user may edit them
//! while the project is sent.
//!
//! A project is large because of a few kinds of files, such as weights or images. So the files are
//! grouped by their topmost folder and their extension, and the smallest groups are kept.

use std::collections::{BTreeMap, HashMap};
use std::io::{Cursor, Read as _};
use std::sync::Arc;

use crate::content::{Open, Opened, hash};
use crate::model::files::{Entry, FileHash, Manifest, split};
use crate::model::order::Order as _;

/// Most bytes in memory.
const KEPT_MAX: u64 = 32_000_000;

/// The files to keep.
pub(in crate::client::project) struct Snapshot(Vec<Entry>);

impl Snapshot {
    /// `is_volatile` names the files that gpuvine itself may replace at any time, such as earlier
    /// results. `None` if those do not fit.
    pub(in crate::client::project) fn choose(
        manifest: &Manifest,
        is_volatile: impl Fn(&[u8]) -> bool,
    ) -> Option<Self> {
        let mut groups = BTreeMap::<_, (u64, Vec<&Entry>)>::new();
        for entry in &manifest.entries {
            let Some((_, size)) = entry.kind.content() else { continue };
            let kind = (!is_volatile(&entry.path)).then(|| kind_of(&entry.path));
            let (bytes, entries) = groups.entry(kind).or_default();
            *bytes += size;
            entries.push(entry);
        }
        let (bytes, mut kept) = groups.remove(&None).unwrap_or_default();
        let mut room = KEPT_MAX.checked_sub(bytes)?;
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.order_by_key(|(bytes, _)| *bytes);
        for (bytes, entries) in groups {
            let Some(left) = room.checked_sub(bytes) else { break };
            room = left;
            kept.extend(entries);
        }
        Some(Self(kept.into_iter().cloned().collect()))
    }

    /// Reads the files. The result opens these in memory, and others with `open`. `None` if one has
    /// changed already. Blocks.
    pub(in crate::client::project) fn take(self, open: Open) -> Option<Open> {
        let read = |entry: &Entry| {
            let (content, size) = entry.kind.content()?;
            let mut bytes = Vec::new();
            open(entry).ok()?.after(0).ok()?.take(size).read_to_end(&mut bytes).ok()?;
            (hash(&bytes) == content).then(|| (content, bytes.into()))
        };
        let kept: HashMap<FileHash, Arc<[u8]>> = self.0.iter().map(read).collect::<Option<_>>()?;
        Some(Arc::new(move |entry: &Entry| {
            match entry.kind.content().and_then(|(content, _)| kept.get(&content)) {
                Some(bytes) => Ok(Opened::Made(Box::new(Cursor::new(Arc::clone(bytes))))),
                None => open(entry),
            }
        }))
    }
}

/// The topmost folder of a file, and its extension.
fn kind_of(path: &[u8]) -> (&[u8], &[u8]) {
    let (folder, name) = split(path);
    let dot = name.iter().rposition(|byte| *byte == b'.').unwrap_or(name.len());
    (folder.split(|byte| *byte == b'/').next().unwrap_or_default(), &name[dot..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::files::Kind;

    #[test]
    fn code_is_kept_beside_many_smaller_files() {
        let file = |path: String, size| {
            Entry::new(
                path,
                Kind::File { hash: hash(b""), size, executable: false, private: false },
            )
        };
        let mut entries: Vec<_> =
            (0..20_000).map(|number| file(format!("set/{number}.json"), 4_000)).collect();
        let others = [("conf/a.json", 9_000), ("model.pt", 40_000_000), ("set/load.py", 50_000)];
        entries.extend(others.map(|(path, size)| file(path.into(), size)));
        let manifest = entries.into();
        let Snapshot(kept) = Snapshot::choose(&manifest, |_| false).unwrap();
        let kept: Vec<_> = kept.iter().map(|entry| entry.path.as_slice()).collect();
        assert_eq!(kept, [b"conf/a.json", b"set/load.py"]);
        assert!(Snapshot::choose(&manifest, |path| path == b"model.pt").is_none());
    }
}
