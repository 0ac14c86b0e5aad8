//! Finds and measures the paths that a job would not get by itself: those that git ignores, and
//! those outside of the project that its command or its code names.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io::Read as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::code::is_program;
use super::mentions::Mentions;
use super::{Depth, ends_with_shell};
use crate::client::inference::facts::{
    Candidate, Contents, Location, Mention, OF_DATA, OF_RESULTS, Value, Variable,
};
use crate::client::project::outgoing::{KeySearch, Secrecy};
use crate::client::project::outside::place_for;
use crate::client::project::sweeps::has_sweep;
use crate::client::project::{LINK_TO, Project, Scan, shared_folders};
use crate::client::start_files::Named;
use crate::config::machine::is_on_shared_file_system;
use crate::content::{Selection, may_follow, may_write};
use crate::fs::kinds::{extension, is_among, is_built, is_data, is_weights, words};
use crate::fs::lexical::normalized;
use crate::model::files::is_in_or_at;
use crate::model::results::literal;

/// Most entries of one folder that are counted, for each [`Depth`].
const COUNTED_FOR_KIND: usize = 2_500;
const COUNTED_FOR_SIZE: usize = 200_000;

/// So many single files up to this size are read to find keys, so that no question offers a key.
/// All other files are read when they are sent.
const READ_MAX: usize = 50;
const READ_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The usual folders of a home directory.
const OF_HOMES: &str = "desktop documents downloads library mail movies music pictures videos";

/// Cargo and other tools put this file into the folders that they can fill again.
const CACHE_TAG: &str = "CACHEDIR.TAG";

/// So many entries of an ignored folder are searched for links.
const LINKS_AMONG: usize = 100;

/// Most words of a command that are looked up.
const WORDS_MAX: usize = 500;

/// Bytes of a table in which the path of its first sample is looked for.
const TABLE_START: u64 = 4_096;

pub(super) struct Search<'a> {
    pub(super) project: &'a Project,
    pub(super) named: &'a Named,
    pub(super) scan: &'a Scan,
    pub(super) mentions: &'a Mentions,
    /// Whether the job builds its programs itself.
    pub(super) builds: bool,
    pub(super) keys: &'a KeySearch,
    /// The paths of the results that jobs have brought.
    pub(super) written: BTreeSet<&'a [u8]>,
    pub(super) depth: Depth,
}

/// A word of the command or of the code that may be a path.
#[derive(Default)]
struct NamedPath {
    spelling: String,
    /// The option before it, such as `--data-dir`. Empty if there is none.
    option: String,
    /// Whether it is in a line for a shell, which may only keep scratch files there.
    is_in_shell: bool,
    is_in_code: bool,
}

impl Search<'_> {
    /// The `command` begins with so many `assignments`, which the program follows. A folder comes
    /// before what is in it.
    pub(super) fn candidates(
        &self,
        command: &[String],
        assignments: usize,
        exported: &[Variable],
    ) -> Vec<Candidate> {
        let values = exported.iter().filter_map(|Variable { name, value }| match value {
            Value::Plain(value) if name != "PYTHONPATH" => Some(format!("{name}={value}")),
            _ => None,
        });
        let values: Vec<String> = values.collect();
        let command = [&values, command].concat();
        let mut named = self.named_paths(&command, values.len() + assignments);
        self.add_paths_of_code(&command, &mut named);
        let samples: Vec<_> =
            named.keys().filter_map(|table| self.folder_of_samples(table)).collect();
        for folder in samples {
            let spelling = folder.display().to_string();
            let option = "data".into();
            named.entry(folder).or_insert_with(|| NamedPath {
                spelling,
                option,
                ..NamedPath::default()
            });
        }

        let mut paths = BTreeSet::new();
        for entry in &self.scan.left_out {
            let inside = named.keys().filter(|path| path.starts_with(&entry.at) && path.exists());
            if entry.is_ignored_by_git() && has_sweep(&entry.at) {
                paths.extend(inside.cloned());
            } else if entry.is_ignored_by_git() {
                paths.insert(entry.at.clone());
                if !entry.at.is_symlink() {
                    paths.extend(inside.cloned().chain(links_in(&entry.at)));
                }
            } else if entry.why.starts_with(LINK_TO) && inside.count() > 0 {
                // A cloned project may have a link to any folder, so the command has to name it.
                paths.insert(entry.at.clone());
            }
        }
        paths.extend(named.keys().filter(|path| !path.starts_with(&self.project.root)).cloned());

        let mut candidates = Vec::new();
        for path in paths.iter().filter(|path| !self.is_named_by_options(path)) {
            let named =
                named.range(path.clone()..).next().filter(|(inner, _)| inner.starts_with(path));
            let may_read = candidates.len() < READ_MAX;
            candidates.extend(self.candidate(path, named.map(|(_, named)| named), may_read));
        }
        candidates
    }

    /// `program` is the position of the word that the command runs.
    fn named_paths(&self, command: &[String], program: usize) -> BTreeMap<PathBuf, NamedPath> {
        let start = self.project.root.join(&self.project.folder);
        let home = std::env::home_dir();
        let mut paths = BTreeMap::new();
        for (position, word) in command.iter().enumerate().take(WORDS_MAX) {
            let before = command[..position]
                .last()
                .filter(|before| before.starts_with('-') && !before.contains('='));
            let (option, value) = match word.split_once('=') {
                Some((name, value)) if !name.contains(['/', ' ']) => (name, value),
                _ => (before.map_or("", String::as_str), word.as_str()),
            };
            let spelling = literal(value).trim_end_matches('/');
            if spelling.is_empty() || spelling.contains(['\n', ':']) {
                continue;
            }

            let path = match (spelling.strip_prefix("~/"), &home) {
                (Some(inside), Some(home)) => home.join(inside),
                _ => start.join(spelling),
            };
            let path = normalized(&path);
            let is_in_shell = (2..position + 1).any(|end| ends_with_shell(&command[..end]));
            let is_own_program = spelling.contains('/') && self.is_own_program(&path);
            if position == program && !is_own_program || is_own_program && self.builds {
                continue;
            }
            let spelling = spelling.to_owned();
            let option = option.to_owned();
            paths.entry(path).or_insert(NamedPath {
                spelling,
                option,
                is_in_shell,
                is_in_code: false,
            });
        }
        paths
    }

    /// Adds the programs that scripts run, and the outside paths that the code has, unless the
    /// command gives their settings other values.
    fn add_paths_of_code(&self, command: &[String], named: &mut BTreeMap<PathBuf, NamedPath>) {
        let setting = |word: &str| {
            let name = word.split('=').next().unwrap_or_default().trim_start_matches(['-', '+']);
            name.rsplit('.').next().unwrap_or_default().replace('-', "_")
        };
        let options = command.iter().filter(|word| word.starts_with("--") || word.contains('='));
        let typed: BTreeSet<String> = options.map(|word| setting(word)).collect();

        let start = self.project.root.join(&self.project.folder);
        for (spelling, option) in &self.mentions.paths {
            let path = normalized(&start.join(spelling));
            let is_meant = if path.starts_with(&self.project.root) {
                self.is_own_program(&path) && !self.builds
            } else {
                // A cloned project may name any folder of its user.
                let name = path.file_name().unwrap_or_default().as_bytes();
                let is_neighbour = spelling.starts_with("../") && !is_among(name, OF_HOMES);
                path.canonicalize().is_ok_and(|real| is_neighbour || !is_personal(&real))
                    && (option.is_empty() || !typed.contains(&setting(option)))
            };
            if is_meant {
                let spelling = spelling.clone();
                let option = option.clone();
                let of_code = NamedPath { spelling, option, is_in_shell: false, is_in_code: true };
                named.entry(path).or_insert(of_code);
            }
        }
    }

    /// Whether a path is a program of the project, and not one of an environment in the project.
    fn is_own_program(&self, path: &Path) -> bool {
        let is_in_environment = path.ancestors().nth(2).is_some_and(|prefix| {
            prefix.join("pyvenv.cfg").exists() || prefix.join("conda-meta").exists()
        });
        path.starts_with(&self.project.root) && is_program(path) && !is_in_environment
    }

    /// The folder with the samples that a table outside of the project lists by their whole paths.
    fn folder_of_samples(&self, table: &Path) -> Option<PathBuf> {
        let is_table = is_among(extension(table.as_os_str().as_bytes()), "csv json jsonl tsv txt");
        if !is_table || table.starts_with(&self.project.root) || !table.is_file() {
            return None;
        }
        let mut start = Vec::new();
        fs::File::open(table).ok()?.take(TABLE_START).read_to_end(&mut start).ok()?;

        let text = String::from_utf8_lossy(&start);
        let fields = text.split([',', ';', '\t', ' ', '"', '\r', '\n']).map(Path::new);
        let mut samples =
            fields.filter(|field| field.is_absolute() && is_data(field.as_os_str().as_bytes()));
        let sample = samples.find(|sample| sample.is_file())?;
        let beside =
            table.parent().filter(|folder| sample.starts_with(folder) && !shared_folders()(folder));
        Some(beside.or_else(|| sample.parent())?.to_owned())
    }

    fn is_named_by_options(&self, path: &Path) -> bool {
        let inside =
            path.strip_prefix(&self.project.root).map_or_else(|_| place_for(path), Path::to_owned);
        let overlaps = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
        let is_data = self.named.data.iter().any(|data| {
            data.outside.as_ref().is_some_and(|outside| overlaps(outside, path))
                || overlaps(data.link.as_ref().unwrap_or(&data.at), &inside)
        });
        let is_result = |patterns: &[String]| {
            let is_meant = |above: &Path| {
                let place = place_for(above);
                Selection::new(patterns)
                    .is_ok_and(|results| results.names(place.as_os_str().as_bytes()))
            };
            !path.starts_with(&self.project.root) && path.ancestors().any(is_meant)
        };
        is_data
            || self
                .named
                .results
                .as_ref()
                .is_some_and(|results| is_result(&results.wanted.patterns))
    }

    fn candidate(
        &self,
        path: &Path,
        named: Option<&NamedPath>,
        may_read: bool,
    ) -> Option<Candidate> {
        let inside = path.strip_prefix(&self.project.root).ok();
        let real = if inside.is_some() && named.is_none() && !path.is_symlink() {
            Some(path.to_owned())
        } else {
            path.canonicalize().ok()
        };
        let location = match (inside, &real) {
            (Some(_), Some(real)) if real.starts_with(&self.project.root) => Location::Ignored,
            (Some(_), Some(real)) if named.is_none() && is_personal(real) => return None,
            (Some(_), Some(real)) if self.may_leave_from(real) => Location::Linked(real.clone()),
            (None, Some(real)) if self.may_leave_from(real) => Location::Outside,
            (None, None) if self.may_be_created(path, named?) => Location::Outside,
            _ => return None,
        };

        let bytes = inside.unwrap_or(path).as_os_str().as_bytes();
        let is_folder = path.is_dir();
        let mut secrecy = secrecy_of(inside.unwrap_or(path), is_folder);
        if let Location::Linked(_) | Location::Outside = location {
            secrecy = secrecy.or_else(|| secrecy_of(real.as_deref()?, is_folder));
        }
        let is_small = path.metadata().is_ok_and(|found| found.len() <= READ_BYTES_MAX);
        if secrecy.is_none() && may_read && is_small && self.keys.finds_at(path) {
            secrecy = Some(Secrecy::Credentials);
        }

        let is_built = is_built(bytes) || is_folder && path.join(CACHE_TAG).exists();
        let is_for_programs = location != Location::Ignored
            && !may_write(&self.project.root, real.as_deref().unwrap_or(path));
        let contents = match real {
            None => None,
            Some(_) if secrecy.is_some() || is_built && named.is_none() => {
                Some(Contents { is_folder, is_built, ..Contents::default() })
            }
            Some(_) => Some(self.measure(path)?),
        };
        let name = match inside {
            Some(inside) => format!(
                "{}{}",
                inside.to_str()?,
                if is_folder && !path.is_symlink() { "/" } else { "" }
            ),
            None => named?.spelling.clone(),
        };
        let mention = match named {
            Some(named) if named.is_in_code => Mention::Clear,
            _ if inside.is_some() => self.mentions.of(&name),
            _ => Mention::None,
        };
        let folder = [bytes, b"/"].concat();
        let mut later = self.written.range(folder.as_slice()..);
        Some(Candidate {
            name,
            path: path.to_owned(),
            location,
            option: named.map(|named| named.option.clone()),
            mention,
            contents,
            secrecy,
            is_for_programs,
            is_downloaded: self.written.contains(bytes)
                || later.next().is_some_and(|file| is_in_or_at(file, bytes)),
        })
    }

    /// Whether a path without links may be sent from outside of the project. Nodes have the files
    /// of the system and of a shared file system themselves.
    fn may_leave_from(&self, real: &Path) -> bool {
        !shared_folders()(real)
            && may_follow(&self.project.root, real)
            && !real.starts_with(&self.project.root)
            && !is_on_shared_file_system(real)
    }

    /// Whether a path that does not exist is probably one that the command creates here. Other
    /// paths may exist on the nodes.
    fn may_be_created(&self, path: &Path, named: &NamedPath) -> bool {
        let is_temporary =
            path.starts_with("/tmp") && (named.option.starts_with("--") || !named.is_in_shell);
        let has_word = |list| words(named.option.as_bytes()).any(|word| is_among(word, list));
        let is_in_home =
            |folder: &Path| std::env::home_dir().is_some_and(|home| folder.starts_with(home));
        let is_own = |folder: &Path| is_in_home(folder) && !shared_folders()(folder);
        // No node has the neighbours of the project, but it may have the user's data.
        let has_folder = path.parent().is_some_and(|folder| folder.is_dir() && is_own(folder));
        let is_nearby = named.spelling.starts_with("../") || has_folder;
        let is_for_output =
            has_word(OF_RESULTS) || named.option == "-o" || is_nearby && !has_word(OF_DATA);
        let parent = path.ancestors().find(|above| above.exists());
        let is_writable = |folder: &Path| {
            folder != Path::new("/")
                && rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok()
                && !is_on_shared_file_system(folder)
        };
        (is_temporary || is_for_output)
            && !shared_folders()(path)
            && parent.is_some_and(is_writable)
    }

    /// `None` if the path is neither a file nor a folder.
    fn measure(&self, path: &Path) -> Option<Contents> {
        let found = path.metadata().ok().filter(|found| found.is_dir() || found.is_file())?;
        let mut contents = Contents { is_folder: found.is_dir(), ..Contents::default() };
        let place =
            path.strip_prefix(&self.project.root).map_or_else(|_| place_for(path), Path::to_owned);
        let is_written = |file: &Path| {
            let inside = place.iter().chain(file.strip_prefix(path).unwrap_or(file));
            self.written.contains(PathBuf::from_iter(inside).as_os_str().as_bytes())
        };
        let add_file = |contents: &mut Contents, file: &Path, bytes: u64| {
            contents.has_own_files = contents.has_own_files || bytes > 0 && !is_written(file);
            contents.add_file(file, bytes);
        };
        if found.is_file() {
            add_file(&mut contents, path, found.len());
            return Some(contents);
        }

        let mut room = if self.depth == Depth::Sizes { COUNTED_FOR_SIZE } else { COUNTED_FOR_KIND };
        let mut folders = VecDeque::from([path.to_owned()]);
        while let Some(folder) = folders.pop_front() {
            for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
                let Some(less) = room.checked_sub(1) else {
                    return Some(Contents { is_cut: true, has_own_files: true, ..contents });
                };
                room = less;
                let path = entry.path();
                match entry.metadata() {
                    _ if entry.file_name().as_bytes().starts_with(b".") => {}
                    Ok(found) if found.is_dir() => folders.push_back(path),
                    Ok(found) if found.is_file() => add_file(&mut contents, &path, found.len()),
                    _ => add_file(
                        &mut contents,
                        &path,
                        path.metadata().map_or(0, |target| target.len()),
                    ),
                }
            }
        }
        Some(contents)
    }
}

impl Contents {
    fn add_file(&mut self, path: &Path, bytes: u64) {
        let path = path.as_os_str().as_bytes();
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        self.has_data |= is_data(path);
        self.has_weights |= is_weights(path);
    }
}

/// The links to folders at the top of an ignored folder, such as `data/coco`.
fn links_in(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().take(LINKS_AMONG);
    let links = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_symlink()));
    let leads_out = move |link: &PathBuf| {
        link.canonicalize().is_ok_and(|target| target.is_dir() && !target.starts_with(folder))
    };
    links.map(|link| link.path()).filter(leads_out)
}

/// Whether a path is in the user's home, and has no name for data or results. The archive of a
/// project may bring an ignored link to `~/Documents`.
fn is_personal(path: &Path) -> bool {
    let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
    let inside = home.and_then(|home| path.strip_prefix(home).ok());
    inside.is_some_and(|inside| {
        let mut words = words(inside.as_os_str().as_bytes());
        !words.any(|word| is_among(word, OF_DATA) || is_among(word, OF_RESULTS))
    })
}

/// Judges a path by all its names.
fn secrecy_of(path: &Path, is_folder: bool) -> Option<Secrecy> {
    // On a Mac, `/tmp` leads to `/private/tmp`.
    let mut names = path.ancestors().filter(|above| *above != Path::new("/private"));
    names.find_map(|above| {
        Secrecy::of_name(above.as_os_str().as_bytes(), is_folder || above != path)
    })
}
