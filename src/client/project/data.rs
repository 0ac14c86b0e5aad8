//! `--data`: folders that a job only reads. They are sent like the project, but nodes keep them.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;

use super::packs::{PackedData, needs_packs};
use super::upload::{End, Sent, TRIES, Upload, not_sent, receipt};
use super::{LeftOut, Project, Scan, hashed, only_file, only_places, scan_data};
use crate::api::client::Client;
use crate::api::{ApiError, Submit, SubmitData, SubmitFiles};
use crate::client::Error;
use crate::content::hash;
use crate::model::cbor;
use crate::model::compat::task::TaskOptions;
use crate::model::data::{HUB, ON_NODE, name_at, node_folder};
use crate::model::files::{FileHash, Manifest};
use crate::model::task::IMAGE_FOLDER;
use crate::model::text::printable;

/// A folder that a job reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::client) struct Data {
    /// As the user has named it.
    pub(in crate::client) named: String,
    from: Source,
    /// Its place in the copy of the project.
    pub(in crate::client) at: PathBuf,
    /// Its path on this machine, if that is outside of the project.
    pub(in crate::client) outside: Option<PathBuf>,
}

/// Where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Source {
    /// A folder of this machine.
    Folder(PathBuf),
    /// One file of this machine: its folder and its name.
    File(PathBuf, String),
    /// An address, from which nodes download one file, or that of a folder which they have.
    Address(String),
}

impl Data {
    /// A folder of this machine.
    pub(in crate::client) const fn new(named: String, from: PathBuf, at: PathBuf) -> Self {
        Self { named, from: Source::Folder(from), at, outside: None }
    }

    /// A file outside of the project, which the job finds at the same path. `at` is the place of a
    /// folder that has only this file.
    pub(in crate::client) fn file(path: PathBuf, at: PathBuf) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let from = Source::File(path.parent().unwrap_or(&path).to_owned(), name);
        Self { named: printable(&path.to_string_lossy()), from, at, outside: Some(path) }
    }

    /// How a submission would name it. Reads the files, but sends nothing.
    pub(in crate::client) fn describe(&self, may_pack: bool) -> Result<SubmitData, Error> {
        let (manifest, is_packed) = match &self.from {
            Source::Folder(from) if may_pack && needs_packs(from)? => {
                (hash(&cbor::encode(&PackedData::read(from)?.manifest)), true)
            }
            Source::Folder(from) => (hash(&cbor::encode(&hashed(from, scan_data(from)?)?)), false),
            Source::File(folder, name) => {
                (hash(&cbor::encode(&hashed(folder, only_file(folder, name)?)?)), false)
            }
            Source::Address(address) => (hash(address.as_bytes()), false),
        };
        Ok(self.submitted(manifest, is_packed))
    }

    fn submitted(&self, manifest: FileHash, packed: bool) -> SubmitData {
        let address = if let Source::Address(it) = &self.from { Some(it.clone()) } else { None };
        let (path, named) = (BASE64.encode(self.at.as_os_str().as_bytes()), self.named.clone());
        SubmitData { manifest: manifest.to_string(), address, path, named, packed }
    }
}

/// The name of a node that cannot take data in packs, if there is one. It counts also while it is
/// down: it could come back and get the job.
pub(in crate::client) async fn without_packs(client: &Client) -> Result<Option<String>, Error> {
    let nodes = client.until_answered(async |client| client.nodes().await).await?;
    Ok(nodes.into_iter().find(|it| !it.unpacks_data && !it.state.has_left()).map(|it| it.name))
}

/// Finds out which folders the user means, and where they appear in the job.
pub(in crate::client) fn find(
    named: &[PathBuf],
    project: Option<&Project>,
) -> Result<Vec<Data>, Error> {
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let current = std::env::current_dir()?;
    let home = std::env::var_os("HOME").and_then(|home| Path::new(&home).canonicalize().ok());
    named.iter().map(|path| find_one(path, &current, home.as_deref(), project)).collect()
}

/// Whether one of two places is in the other.
pub(super) fn is_within(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

fn find_one(
    path: &Path,
    current: &Path,
    home: Option<&Path>,
    project: Option<&Project>,
) -> Result<Data, Error> {
    let named = printable(&path.to_string_lossy());
    let refuse = |why: &dyn std::fmt::Display| Error::usage(format!("--data {named}: {why}"));
    let is_on_node = named.starts_with(ON_NODE) && !current.join(path).exists();
    if is_on_node || named.contains("://") {
        let at = place_of_address(&named).map_err(|why| refuse(&why))?;
        if is_in(project, &at) {
            let name = printable(&at.to_string_lossy());
            return Err(refuse(&format!("the project has a `{name}` of its own")));
        }
        return Ok(Data { from: Source::Address(named.clone()), named, at, outside: None });
    }
    let from = current.join(path).canonicalize().map_err(|error| match path.is_absolute() {
        true => refuse(&error).hint(format!("if the nodes have it: --data {ON_NODE}{named}")),
        false => refuse(&error),
    })?;
    let is_too_wide = |folder: &Path| {
        home.is_some_and(|home| home.starts_with(folder))
            || folder.join(".ssh").exists()
            || folder == Path::new("/")
    };
    if !from.is_dir() {
        let refused = refuse(&"not a directory").hint("files of your project are sent without it");
        return Err(refused.hint(match path.parent().filter(|it| !it.as_os_str().is_empty()) {
            Some(folder) if !from.parent().is_some_and(is_too_wide) => {
                let folder = printable(&folder.to_string_lossy());
                format!("to send another file, name its directory: --data {folder}")
            }
            _ => "to send another file, move it into a directory and name that".into(),
        }));
    }
    if is_too_wide(&from) {
        let why = "it contains private files, such as a home or `.ssh`";
        return Err(refuse(&why).hint("name the directory with your data"));
    }
    // In a project, `data` is often a link to another disk. The job finds it with the same path.
    let is_above = path.components().any(|part| part == Component::ParentDir);
    let place: PathBuf =
        if is_above { from.clone() } else { current.join(path).components().collect() };
    let inside = project.and_then(|project| place.strip_prefix(&project.root).ok());
    if let (Some(inside), Some(project)) = (inside, project) {
        if project.folder.starts_with(inside) {
            return Err(refuse(&"the command starts there, and could not write anything"));
        }
        return Ok(Data::new(named, from, inside.to_owned()));
    }
    let at = PathBuf::from(place.file_name().unwrap_or_default());
    if is_in(project, &at) {
        let name = printable(&at.to_string_lossy());
        let refused = refuse(&format!("the project has a `{name}` of its own"));
        return Err(refused.hint(format!("link to it in the project: ln -s {named} NAME")));
    }
    let is_tool = at.as_os_str().as_bytes().starts_with(crate::fs::stamp::UNFINISHED);
    let outside = Some(place)
        .filter(|it| !is_tool && project.is_none_or(|project| !project.root.starts_with(it)));
    Ok(Data { outside, ..Data::new(named, from, at) })
}

/// Where a job finds what is at an address.
fn place_of_address(address: &str) -> Result<PathBuf, &'static str> {
    if address.starts_with(ON_NODE) {
        let path = node_folder(address).map(Path::new);
        if path.is_some_and(|path| path.starts_with("/tmp") || path.starts_with("/dev/shm")) {
            return Err("each task has a /tmp and a /dev/shm of its own; keep the data elsewhere");
        }
        let name = path.and_then(Path::file_name);
        return name
            .map(Into::into)
            .ok_or("name a directory by its whole path: node:/mnt/imagenet");
    }
    // `sets.tar.gz` is found as `sets/sets.tar.gz`.
    let name = name_at(address).and_then(|name| name.split('.').find(|it| !it.is_empty()));
    name.map(Into::into).ok_or("this is not the address of a file on a web server")
}

fn is_in(project: Option<&Project>, at: &Path) -> bool {
    project.is_some_and(|project| project.root.join(at).symlink_metadata().is_ok())
}

/// The manifest of what was sent, and what to tell the user. `None` if there were no files.
type SentFolder = (FileHash, Option<String>);

impl Upload<'_> {
    /// Sends the project of a new job, and what it reads. Returns what was sent of the project.
    pub(in crate::client) async fn send_all(self, submit: &mut Submit) -> Result<Sent, Error> {
        let data = self.start.data();
        let sent = match self.start.project() {
            Some(project) => self.send(project).await?,
            None => Sent { files: self.send_places(submit).await?, ..Sent::default() },
        };
        submit.files.clone_from(&sent.files);
        let path_outside = |data: &Data| {
            Some((data.at.to_str()?.to_owned(), data.outside.as_ref()?.to_str()?.to_owned()))
        };
        let is_file = |data: &&Data| matches!(data.from, Source::File(..));
        let data_paths = data.iter().filter(|it| !is_file(it)).filter_map(path_outside).collect();
        let file_paths = data.iter().filter(is_file).filter_map(path_outside).collect();
        submit.add_options(&TaskOptions { data_paths, file_paths, ..TaskOptions::default() });
        submit.data = Self { sends_directly: !submit.detached, ..self }.send_data(data).await?;
        Ok(sent)
    }

    /// Whether all nodes can take this data in packs. Tells the user if not.
    async fn may_pack(&self, named: &str) -> Result<bool, Error> {
        let Some(node) = without_packs(self.client).await? else { return Ok(true) };
        self.progress.message(&format!(
            "{named}: its files travel one by one, and have a lower limit, because {} has an \
             earlier version; update or expel that node",
            printable(&node)
        ));
        Ok(false)
    }

    /// Sends what the job reads, and tells the user where it finds that.
    async fn send_data(self, data: &[Data]) -> Result<Vec<SubmitData>, Error> {
        let mut submitted: Vec<SubmitData> = Vec::new();
        for one @ Data { named, from, at, .. } in data {
            let from = match from {
                Source::Folder(from) => from,
                Source::File(folder, name) => {
                    let (hash, receipt) =
                        self.send_folder(folder, || only_file(folder, name)).await?;
                    if let Some(receipt) = receipt.filter(|_| !self.quiet) {
                        self.progress.message(&format!("{named}: {receipt}"));
                    }
                    submitted.push(one.submitted(hash, false));
                    continue;
                }
                Source::Address(address) => {
                    if !self.quiet {
                        let at = at.join(name_at(address).unwrap_or_default());
                        let at = printable(&at.to_string_lossy());
                        self.progress.message(&format!("{named} is {at} in the job"));
                    }
                    submitted.push(one.describe(false)?);
                    continue;
                }
            };
            let is_packed = needs_packs(from)? && self.may_pack(named).await?;
            let (hash, receipt) = match is_packed {
                true => self.send_packed(from).await?,
                false => self.send_folder(from, || scan_data(from)).await?,
            };
            let Some(receipt) = receipt else {
                return Err(Error::usage(format!("--data {named}: there are no files in it")));
            };
            // A repository of Hugging Face can have two places, and the user needs only the first.
            let is_told = submitted.last().is_some_and(|last| last.named == *named);
            if !self.quiet && !is_told {
                let at = printable(&at.to_string_lossy());
                let told = match named.trim_end_matches('/') == at {
                    true => format!("{at}/: {receipt}"),
                    false if at == IMAGE_FOLDER || at.starts_with(HUB) => {
                        format!("{named}: {receipt}")
                    }
                    false => format!("{named} is {at}/ in the job: {receipt}"),
                };
                self.progress.message(&told);
            }
            submitted.push(one.submitted(hash, is_packed));
        }
        Ok(submitted)
    }

    /// Sends the data in a folder as packs.
    async fn send_packed(self, root: &Path) -> Result<SentFolder, Error> {
        self.until_sent(async |upload| {
            let folder = root.to_owned();
            let mut data = upload.reading(root, move || PackedData::read(&folder)).await?;
            let manifest = std::mem::take(&mut data.manifest);
            let sent = upload.send_contents(manifest, &Default::default(), data.opener()).await?;
            Ok(described(sent, &data.left_out, |path| data.files_in(path)))
        })
        .await
    }

    /// The files of a job without a project: only the places for its data. Results need such a
    /// folder, too, to reach the next attempt.
    async fn send_places(self, submit: &Submit) -> Result<Option<SubmitFiles>, Error> {
        let starts_again = submit.retries.is_some() || submit.contact_limit.is_some();
        let carries = self.start.earlier().is_some() && starts_again && submit.array.is_none();
        let places = self.start.places();
        if places.is_empty() && !carries {
            return Ok(None);
        }
        let (hash, ..) = self.send_folder(Path::new(""), || Ok(only_places(&places))).await?;
        Ok(Some(SubmitFiles { manifest: hash.to_string(), folder: String::new() }))
    }

    /// Sends all that `scan` finds in a folder, however much it is: the user has named it.
    pub(in crate::client) async fn send_folder(
        self,
        root: &Path,
        scan: impl Fn() -> Result<Scan, Error>,
    ) -> Result<SentFolder, Error> {
        self.until_sent(async |upload| {
            let found = scan()?;
            let left_out = found.left_out.clone();
            Ok(described(upload.send_files(root, found).await?, &left_out, |_| 1))
        })
        .await
    }

    /// Tries again if a file has changed, or the connection was lost.
    async fn until_sent(
        self,
        send: impl AsyncFn(&Self) -> Result<Result<SentFolder, ApiError>, Error>,
    ) -> Result<SentFolder, Error> {
        let upload = Self { max: u64::MAX, ..self };
        let mut why = not_sent("");
        for _ in 0..TRIES {
            match send(&upload).await? {
                Ok(sent) => return Ok(sent),
                Err(error) => why = error,
            }
        }
        Err(why.into())
    }
}

/// How a transfer without a limit has ended. See [`receipt`] for `files_in`.
fn described(
    (hash, manifest, end): (FileHash, Arc<Manifest>, End),
    left_out: &[LeftOut],
    files_in: impl Fn(&[u8]) -> usize,
) -> Result<SentFolder, ApiError> {
    let sent = match &end {
        End::Done(sent) => Some(sent.as_slice()),
        End::Lent => None,
        End::Again(error) => return Err(error.clone()),
        End::TooMuch(_) => return Err(not_sent("they are too large")),
    };
    Ok((hash, receipt(&manifest, sent, left_out, files_in).filter(|_| manifest.bytes() > 0)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn data_appears_where_the_project_has_it_or_at_its_top() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        for folder in ["ada/project/src", "ada/project/data/a", "disk/big", "disk/src", "disk/x"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        symlink(root.join("disk/big"), root.join("ada/project/linked")).unwrap();
        let project = Project { root: root.join("ada/project"), folder: "src".into() };
        let find = |path: &str| {
            let (current, home) = (project.root.join("src"), root.join("ada"));
            let path = path.replace("DISK", root.join("disk").to_str().unwrap());
            find_one(Path::new(&path), &current, Some(&home), Some(&project))
        };
        let at = |path: &str| find(path).unwrap().at.to_str().unwrap().to_owned();
        assert_eq!(at("../data/a/"), "data/a");
        assert_eq!(at("DISK/big"), "big");
        fs::create_dir_all(project.root.join("src/node:1")).unwrap();
        assert_eq!(at("node:1"), "src/node:1");
        assert_eq!(at("https://example.com/set.tar.gz?key=1"), "set");
        let linked = project.root.join("linked");
        assert_eq!(at(linked.to_str().unwrap()), "linked");
        let told = |path: &str| find(path).unwrap_err().error.message;
        for (path, why) in [
            ("DISK/src", "the project has a `src` of its own"),
            (".", "the command starts there"),
            ("..", "the command starts there"),
            ("../..", "it contains private files"),
            ("/", "it contains private files"),
            ("missing", "No such file"),
            ("node:/tmp/set", "each task has a /tmp"),
            ("node:/sets/src", "the project has a `src` of its own"),
            ("https://example.com/src.tar", "the project has a `src` of its own"),
            ("s3://set/x.tar", "this is not the address of a file"),
        ] {
            assert!(told(path).contains(why), "{path}: {}", told(path));
        }
        fs::write(root.join("ada/project/data/x"), "").unwrap();
        let hints = find("../data/x").unwrap_err().error.hints;
        assert!(hints.iter().any(|hint| hint.ends_with("--data ../data")), "{hints:?}");
    }
}
