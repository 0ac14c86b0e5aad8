//! `--data hf://ORG/NAME[@REVISION][/PATH]`: files of Hugging Face as data.
//!
//! Their client gets them into the user's cache on this machine, so the token stays here. They then
//! travel like any folder with data. The job has them in a cache of its own. Data sets and single
//! files are also in the folder `ORG/NAME`, because `load_dataset` and servers for GGUF files do
//! not read that cache. A node stores their contents only once.

mod address;
mod fetch;
mod layout;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use self::address::{MAIN, Repository};
use self::fetch::{Fetch, Snapshot};
use super::Project;
use super::data::{self, Data};
use crate::client::Error;
use crate::client::job::JobOptions;
use crate::client::progress::{Notice, Progress, Question, size};
use crate::fs::space::Space;
use crate::model::data::{DATA_MAX, HUB_OFFLINE, HubModel};
use crate::model::pipeline::overlap;
use crate::model::shell_command::ShellCommand;
use crate::model::text::printable;

const DATASETS_CACHE: &str = "HF_DATASETS_CACHE";

/// A repository whose files are known, and may not be downloaded yet.
struct Listed {
    repository: Repository,
    snapshot: Snapshot,
    fetch: Fetch,
}

impl Listed {
    /// `None` for a data set.
    fn as_model(&self) -> Option<HubModel> {
        if self.snapshot.is_data_set {
            return None;
        }

        // The card and the licence of a gated model need no token, but its weights do.
        let snapshot = &self.snapshot;
        let largest = snapshot.files.iter().max_by_key(|file| {
            snapshot.folder.join(file).metadata().map_or(0, |metadata| metadata.len())
        });
        Some(HubModel {
            name: self.repository.name.clone(),
            file: largest?.clone(),
            commit: snapshot.folder.file_name()?.to_string_lossy().into_owned(),
        })
    }
}

/// What a job gets for its `hf://` addresses.
#[derive(Default)]
pub(in crate::client) struct HubData {
    pub(in crate::client) folders: Vec<Data>,
    /// See [`TaskOptions::hub_models`](crate::model::compat::task::TaskOptions::hub_models).
    pub(in crate::client) models: Vec<HubModel>,
}

/// Takes these addresses out of a job's options, gets their files, and sets the variables with
/// which the job finds them.
pub(in crate::client) async fn take(
    options: &mut JobOptions,
    project: Option<&Project>,
    progress: &dyn Progress,
    quiet: bool,
) -> Result<HubData, Error> {
    let repositories = address::take(options)?;
    if repositories.is_empty() {
        return Ok(HubData::default());
    }
    let other_data = data::find(&options.data, project)?;
    let count = other_data.len() + repositories.len();
    data::check_count(count)?;
    let spare = DATA_MAX - count;
    let mut all = list(repositories, progress, quiet).await?;
    if options.is_explained {
        for Listed { repository, snapshot, .. } in &mut all {
            if snapshot.missing_bytes > 0 {
                let (named, bytes) = (repository.named(), size(snapshot.missing_bytes));
                progress.message(&format!("{named}: a submission would download {bytes}"));
                snapshot.files.clear();
            }
        }
    } else {
        for listed in &all {
            confirm_quantizations(listed, progress)?;
        }
        check_room(&all)?;
        confirm(&all, options.unconfirmed_bytes_max(), progress)?;
        for Listed { repository, snapshot, fetch } in &mut all {
            if snapshot.missing_bytes > 0 && !quiet {
                let (named, bytes) = (repository.named(), size(snapshot.missing_bytes));
                progress.message(&format!("{named}: downloading {bytes}"));
            }
            fetch.download(repository).await?;
        }
    }
    separate_datasets_cache(&all, &mut options.env);
    let models = set_offline(&all, &mut options.env, progress, quiet);

    let taken = other_data.into_iter().map(|data| data.at).collect();
    let folders = as_data(&all, Places { project, taken, spare }, progress)?;
    Ok(HubData { folders, models })
}

/// Asks the Hub about all repositories, so that a mistake in the last one costs no download.
async fn list(
    repositories: Vec<Repository>,
    progress: &dyn Progress,
    quiet: bool,
) -> Result<Vec<Listed>, Error> {
    let mut all: Vec<Listed> = Vec::new();
    let mut notice = Notice::new(progress, quiet);
    for repository in repositories {
        let what = || "asking Hugging Face for the list of files".to_owned();
        let listing = Box::pin(Fetch::list(&repository, quiet));
        let (fetch, snapshot) = notice.during(what, listing).await?;
        if all.iter().any(|other| other.snapshot.place_in_cache() == snapshot.place_in_cache()) {
            return Err(repository.refuse("another --data names this repository; name it once"));
        }
        if snapshot.is_from_cache {
            let named = repository.named();
            progress.message(&format!("{named}: the Hub does not answer, so your cache is used"));
        }
        all.push(Listed { repository, snapshot, fetch });
    }
    Ok(all)
}

/// The addresses that need a download, and its size.
fn downloads<'a>(all: impl Iterator<Item = &'a Listed>) -> (Vec<&'a str>, u64) {
    let missing: Vec<_> = all.filter(|it| it.snapshot.missing_bytes > 0).collect();
    let bytes = missing.iter().map(|it| it.snapshot.missing_bytes).fold(0, u64::saturating_add);
    (missing.iter().map(|it| it.repository.named()).collect(), bytes)
}

/// Refuses a download that does not fit on the disk with the user's cache.
fn check_room(all: &[Listed]) -> Result<(), Error> {
    let (named, bytes) = downloads(all.iter());
    let mut folders = all.iter().flat_map(|it| it.snapshot.folder.ancestors().skip(3));
    let Some(cache) = folders.find(|folder| folder.exists()) else { return Ok(()) };
    let room = Space::of(cache)?.room();
    if bytes <= room {
        return Ok(());
    }
    let told = format!(
        "--data {}: {} to download, but {} has only {} free",
        named.join(", "),
        size(bytes),
        printable(&cache.to_string_lossy()),
        size(room)
    );
    let hint =
        "name only some files, as in hf://ORG/NAME/FILE, or set HF_HUB_CACHE to another disk";
    Err(Error::usage(told).hint(hint))
}

/// Asks before a large download that only the project has named: it may come from somebody else.
fn confirm(all: &[Listed], max: u64, progress: &dyn Progress) -> Result<(), Error> {
    let (named, bytes) = downloads(all.iter().filter(|it| it.repository.is_public));
    let wish = format!("the project names {}, which is {}", named.join(", "), size(bytes));
    let question = Question::required(format!("{wish}; download it?"));
    if bytes <= max || progress.ask(&question) == Some(true) {
        return Ok(());
    }
    let told = format!("not downloaded: {wish}, more than the limit of {}", size(max));
    let options = ShellCommand::default().args(named.into_iter().flat_map(|name| ["--data", name]));
    Err(Error::usage(told).hint(format!("if you want that, add {options}")))
}

/// Users seldom want all GGUF models of a repository. A user at a terminal is asked before the
/// download, and a script gets all models.
fn confirm_quantizations(listed: &Listed, progress: &dyn Progress) -> Result<(), Error> {
    let Listed { repository, snapshot, .. } = listed;
    let choices = &snapshot.quantizations;
    let Some(example) = choices.keys().next() else { return Ok(()) };
    let fact = format!("{} has {} models in GGUF files", repository.named(), choices.len());

    let question = format!("{fact}; download all {}?", size(snapshot.missing_bytes));
    match (snapshot.missing_bytes > 0)
        .then(|| progress.ask(&Question::caution(&question)))
        .flatten()
    {
        Some(true) => {}
        Some(false) => return Err(fetch::refusal(repository, "name one of its models", choices)),
        None => {
            let example = ShellCommand::default().arg(repository.address_of(example));
            progress.message(&format!("{fact}, and the job gets all; for one, write {example}"));
        }
    }
    Ok(())
}

/// The value that `-e` gives a variable.
fn value_of(name: &str, variables: &[OsString]) -> Option<OsString> {
    variables.iter().rev().find_map(|it| match it.as_bytes().strip_prefix(name.as_bytes())? {
        [] => std::env::var_os(name),
        [b'=', value @ ..] => Some(std::ffi::OsStr::from_bytes(value).to_owned()),
        _ => None,
    })
}

/// Keeps the job's libraries from asking the Hub, unless the user has decided that. They would need
/// a network, a token for a private model, and would download a later revision.
///
/// Only the node knows whether any of that applies when the job starts. Returns the models that the
/// node has to check before it removes the variable, or no models if the job must stay offline.
fn set_offline(
    all: &[Listed],
    variables: &mut Vec<OsString>,
    progress: &dyn Progress,
    quiet: bool,
) -> Vec<HubModel> {
    let pinned = all.iter().find(|listed| listed.snapshot.revision != MAIN);
    let models: Vec<HubModel> = all.iter().filter_map(Listed::as_model).collect();
    if value_of(HUB_OFFLINE, variables).is_some() || pinned.is_none() && models.is_empty() {
        return Vec::new();
    }
    variables.push(format!("{HUB_OFFLINE}=1").into());

    let Some(pinned) = pinned else { return models };
    if !quiet {
        progress.news(&format!(
            "{} names a revision, so the job loads only what --data names; to load more, add \
             another --data hf://ORG/NAME",
            pinned.repository.named()
        ));
    }
    Vec::new()
}

/// Gives each revision of the data sets its own cache for `load_dataset`. That function does not
/// notice when the files in a folder change, and would return the rows of an earlier job.
fn separate_datasets_cache(all: &[Listed], variables: &mut Vec<OsString>) {
    let data_sets = all.iter().map(|it| &it.snapshot).filter(|it| it.is_data_set);
    let identity: String = data_sets.map(Snapshot::identity).collect();
    if identity.is_empty() {
        return;
    }
    let path = |name| value_of(name, variables).map(PathBuf::from);
    let home = path("HF_HOME").unwrap_or_else(|| "~/.cache/huggingface".into());
    let cache = path(DATASETS_CACHE).unwrap_or_else(|| home.join("datasets"));
    let mut variable = OsString::from(format!("{DATASETS_CACHE}="));
    variable.push(cache.join(layout::short_hash(&identity)));
    variables.push(variable);
}

/// Decides which repositories can also be a folder where the command starts.
struct Places<'a> {
    project: Option<&'a Project>,
    /// The places of other data.
    taken: Vec<PathBuf>,
    /// How many more folders with data the job can have.
    spare: usize,
}

impl Places<'_> {
    /// Reserves the folder with this name. Returns its path in the project, or why it is not free.
    fn reserve(&mut self, name: &str) -> Result<PathBuf, &'static str> {
        let at = self.project.map_or_else(|| name.into(), |project| project.folder.join(name));
        if let Some(project) = self.project {
            let path = project.root.join(&at);
            let above = path.parent().and_then(|above| above.symlink_metadata().ok());
            if path.symlink_metadata().is_ok() || above.is_some_and(|it| !it.is_dir()) {
                return Err("the project has that path");
            }
        }
        if self
            .taken
            .iter()
            .any(|other| overlap(other.as_os_str().as_bytes(), at.as_os_str().as_bytes()))
        {
            return Err("other data has that path");
        }
        self.spare = self.spare.checked_sub(1).ok_or("the job has too many --data")?;
        self.taken.push(at.clone());
        Ok(at)
    }
}

/// The folders that the job gets.
fn as_data(
    all: &[Listed],
    mut places: Places<'_>,
    progress: &dyn Progress,
) -> Result<Vec<Data>, Error> {
    let mut data = Vec::new();
    for Listed { repository, snapshot, .. } in all {
        let (named, name) = (repository.named(), &repository.name);
        let is_gguf = |file: &String| Path::new(file).extension().is_some_and(|it| it == "gguf");
        if snapshot.is_data_set || snapshot.is_part || snapshot.files.iter().any(is_gguf) {
            // `from_pretrained` would take the folder of a data set for the model.
            let is_model =
                |other: &Listed| other.repository.name == *name && !other.snapshot.is_data_set;
            let place = match snapshot.is_data_set && all.iter().any(is_model) {
                true => Err("a model has the same name"),
                false => places.reserve(name),
            };
            match place {
                Ok(at) => data.push(Data::new(named.into(), snapshot.link_as_folder()?, at)),
                Err(why) => progress.message(&format!(
                    "{named} is only in the job's HF_HUB_CACHE, and not in {}/, because {why}",
                    printable(name)
                )),
            }
        }
        data.push(Data::new(named.into(), snapshot.link_as_cache()?, snapshot.place_in_cache()));
    }
    Ok(data)
}
