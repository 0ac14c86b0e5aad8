//! Remembers whose service a name has meant, so that no other user can take its requests over.
//!
//! Each name has a file with the id of its owner, as SSH remembers the key of a host.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::PathBuf;

use parking_lot::Mutex;

use crate::api::services::ServiceView;
use crate::api::{ApiError, Code};
use crate::best_effort;
use crate::fs::create_private_folder;
use crate::model::shell_command::ShellCommand;
use crate::model::text::{printable, shorten};
use crate::warnings;

pub(crate) struct Owners {
    /// `None` without a home directory.
    folder: Option<PathBuf>,
    /// What could not be written, by the name of its file.
    unsaved: Mutex<BTreeMap<String, String>>,
}

/// What is remembered about a name that has been used.
enum Record {
    Owner(String),
    /// A damaged file must not count as a first use.
    Unreadable,
}

impl Record {
    fn is_owner_of(&self, service: &ServiceView) -> bool {
        matches!(self, Self::Owner(id) if *id == service.owner_id)
    }
}

impl Owners {
    pub(crate) fn new(folder: Option<PathBuf>) -> Self {
        Self { folder, unsaved: Mutex::default() }
    }

    /// The service that `find` chooses for a name, among those of the caller and of the owner that
    /// the name has had. Call [`Self::note_use`] before a request is sent to it.
    pub(crate) fn resolve(
        &self,
        name: &str,
        all: &[ServiceView],
        find: impl Fn(&[ServiceView]) -> Result<ServiceView, ApiError>,
    ) -> Result<ServiceView, ApiError> {
        let Some(record) = self.record(name) else { return find(all) };
        let chosen = all.iter().filter(|service| service.own || record.is_owner_of(service));
        match find(&chosen.cloned().collect::<Vec<_>>()) {
            Err(error) if error.is(Code::NoSuchService) => Err(changed(name, &record, &find(all)?)),
            found => found,
        }
    }

    /// Refuses the first use of a name for another user's service, unless the name says whose it
    /// is.
    pub(crate) fn check_chosen(&self, name: &str, service: &ServiceView) -> Result<(), ApiError> {
        let owner = &service.owner;
        if service.own || name.starts_with(&format!("{owner}/")) || self.record(name).is_some() {
            return Ok(());
        }
        let name = shorten(printable(name), 200);
        let choose = ShellCommand::new("gpuvine services choose").arg(&name).arg(owner);
        Err(Code::AmbiguousService.error(format!(
            "{owner} has begun to serve `{name}` after you connected: to send your requests to \
             {owner}, run `{choose}`"
        )))
    }

    /// Remembers the owner of the service that a name has led to.
    pub(crate) fn note_use(&self, name: &str, service: &ServiceView) {
        if self.record(name).is_some_and(|record| record.is_owner_of(service)) {
            return;
        }
        if let Err(error) = self.choose(name, &service.owner_id) {
            let name_shown = shorten(printable(name), 200);
            warnings::warn(&format!("cannot remember who serves `{name_shown}`: {error}"));
            self.unsaved.lock().insert(file_name(name), service.owner_id.clone());
        }
    }

    /// Lets a name mean the service of this owner.
    pub(crate) fn choose(&self, name: &str, owner_id: &str) -> io::Result<()> {
        let folder = self.folder.as_ref().ok_or_else(|| io::Error::other("HOME is not set"))?;
        create_private_folder(folder)?;
        let new = folder.join(format!("new-{:x}", rand::random::<u64>()));
        let write = || {
            let mut file = fs::File::create_new(&new)?;
            writeln!(file, "{owner_id}")?;
            file.sync_all()?;
            fs::rename(&new, folder.join(file_name(name)))
        };
        write().inspect_err(|_| best_effort::remove_file(&new))
    }

    fn record(&self, name: &str) -> Option<Record> {
        let file = file_name(name);
        let saved = || match fs::read_to_string(self.folder.as_ref()?.join(&file)) {
            Ok(text) if !text.trim().is_empty() => {
                Some(Record::Owner(text.trim_start_matches('\u{feff}').trim().into()))
            }
            Err(_) if !self.folder.as_ref()?.join(&file).exists() => None,
            _ => Some(Record::Unreadable),
        };
        let unsaved = self.unsaved.lock().get(&file).cloned();
        unsaved.map(Record::Owner).or_else(saved)
    }
}

/// For Ollama, `smol` and `smol:latest` are one model.
fn file_name(name: &str) -> String {
    let name = name.strip_suffix(":latest").unwrap_or(name);
    blake3::hash(name.as_bytes()).to_hex()[..32].to_owned()
}

fn changed(name: &str, before: &Record, offered: &ServiceView) -> ApiError {
    let name = shorten(printable(name), 200);
    let before = match before {
        Record::Owner(id) => shorten(printable(id), 70),
        Record::Unreadable => "a user whose record cannot be read".into(),
    };
    let owner = &offered.owner;
    let choose = ShellCommand::new("gpuvine services choose").arg(&name).arg(owner);
    Code::AmbiguousService.error(format!(
        "you have used `{name}` of {before}, but only {owner} serves that name: to send your \
         requests to {owner}, run `{choose}`"
    ))
}
