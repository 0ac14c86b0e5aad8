//! `--data`: folders and files that a job only reads. They are sent like the project, but nodes
//! keep them.

use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use data_encoding::BASE64;

use super::outside::folder_for;
use super::packs::{PackedData, needs_packs};
use super::{Project, Role, hashed, only_file, scan_data};
use crate::api::SubmitData;
use crate::api::client::Client;
use crate::client::Error;
use crate::content::hash;
use crate::fs::lexical::normalized;
use crate::model::cbor;
use crate::model::data::{DATA_MAX, ON_NODE, name_at, node_folder};
use crate::model::files::FileHash;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;

/// A folder that a job reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::client) struct Data {
    /// As the user has named it.
    pub(in crate::client) named: String,
    pub(super) from: Source,
    /// Its place in the copy of the project.
    pub(in crate::client) at: PathBuf,
    /// Whether the user's own project has it at that place.
    pub(in crate::client) is_in_project: bool,
    /// Its path on this machine, if that is outside of the project.
    pub(in crate::client) outside: Option<PathBuf>,
    /// For a single file: the path in the job's project at which a link leads to it.
    pub(in crate::client) link: Option<PathBuf>,
    pub(in crate::client) role: Role,
}

/// Where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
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
        Self::from_source(named, Source::Folder(from), at)
    }

    const fn from_source(named: String, from: Source, at: PathBuf) -> Self {
        Self { named, from, at, is_in_project: false, outside: None, link: None, role: Role::Data }
    }

    /// A file outside of the project, which the job finds at the same path. `at` is the place of a
    /// folder that has only this file.
    pub(in crate::client) fn file(path: PathBuf, at: PathBuf) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let from = Source::File(path.parent().unwrap_or(&path).to_owned(), name);
        let named = printable(&path.to_string_lossy());
        Self { outside: Some(path), ..Self::from_source(named, from, at) }
    }

    /// A file with this absolute path, which the job finds as this machine does.
    pub(in crate::client) fn single_file(named: String, path: &Path, root: Option<&Path>) -> Self {
        let data = Self { named, ..Self::file(path.to_owned(), folder_for(path)) };
        match root.and_then(|root| path.strip_prefix(root).ok()) {
            Some(inside) => Self { outside: None, link: Some(inside.to_owned()), ..data },
            None => data,
        }
    }

    /// The path of its link in the job's project, and the file that the link leads to.
    pub(in crate::client) fn linked(&self) -> Option<(PathBuf, PathBuf)> {
        let Source::File(_, name) = &self.from else { return None };
        Some((self.link.clone()?, self.at.join(name)))
    }

    /// The folder of this machine from which it is sent.
    pub(in crate::client) fn folder(&self) -> Option<&Path> {
        if let Source::Folder(folder) = &self.from { Some(folder) } else { None }
    }

    /// How a submission would name it. Reads the files, but sends nothing.
    pub(in crate::client) fn describe(&self, may_pack: bool) -> Result<SubmitData, Error> {
        let (manifest, is_packed) = match &self.from {
            Source::Folder(from) if may_pack && needs_packs(from, self.role)? => {
                (hash(&cbor::encode(&PackedData::read(from, self.role)?.manifest)), true)
            }
            Source::Folder(from) => {
                (hash(&cbor::encode(&hashed(from, scan_data(from, self.role)?)?)), false)
            }
            Source::File(folder, name) => {
                (hash(&cbor::encode(&hashed(folder, only_file(folder, name)?)?)), false)
            }
            Source::Address(address) => (hash(address.as_bytes()), false),
        };
        Ok(self.submitted(manifest, is_packed))
    }

    pub(super) fn submitted(&self, manifest: FileHash, packed: bool) -> SubmitData {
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

/// Refuses a job with too many folders and files of data.
pub(in crate::client) fn check_count(count: usize) -> Result<(), Error> {
    if count <= DATA_MAX {
        return Ok(());
    }
    let told = format!("a job can have at most {DATA_MAX} --data, and this one has {count}");
    Err(Error::usage(told).hint("name a directory above some of them"))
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
        return Ok(Data::from_source(named.clone(), Source::Address(named), at));
    }
    let from = current.join(path).canonicalize().map_err(|error| match path.is_absolute() {
        true => {
            let option = ShellCommand::new("--data").arg(format!("{ON_NODE}{}", path.display()));
            refuse(&error).hint(format!("if the nodes have it: {option}"))
        }
        false => refuse(&error),
    })?;
    let is_too_wide = |folder: &Path| {
        home.is_some_and(|home| home.starts_with(folder))
            || folder.join(".ssh").exists()
            || folder == Path::new("/")
    };
    if from.is_file() {
        return Ok(find_file(named, &normalized(&current.join(path)), project));
    }
    if !from.is_dir() {
        return Err(refuse(&"neither a directory nor a file"));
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
        return Ok(Data { is_in_project: true, ..Data::new(named, from, inside.to_owned()) });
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

/// A file outside of the project also gets its name at the top of the project, like a folder.
fn find_file(named: String, path: &Path, project: Option<&Project>) -> Data {
    let mut data = Data::single_file(named, path, project.map(|project| project.root.as_path()));
    let name = path.file_name().map(PathBuf::from);
    if data.link.is_none() {
        data.link = name.filter(|name| !is_in(project, name));
    }
    data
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
        assert_eq!(find("../data/x").unwrap().link, Some("data/x".into()));
    }
}
