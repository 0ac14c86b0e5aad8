//! The keys for `gpuvine connect --listen`. Each has a file with its name.
//!
//! The first line of the file is the [`digest`] of the key. Each further line is `own`, or a
//! service as `OWNER_ID/NAME`. The keys of 0.2 have no such line.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use rand::TryRng as _;
use rand::rngs::SysRng;

use crate::api::services::ServiceView;
use crate::api::{ApiError, Code};
use crate::best_effort;
use crate::fs::create_private_folder;
use crate::model::shell_command::ShellCommand;

const PREFIX: &str = "gv-";

/// Stands for all services of the user who has made the key.
const OWN: &str = "own";

/// The services that a key opens. A key that names none opens all.
#[derive(Clone)]
pub(crate) struct Scope(Vec<String>);

impl Scope {
    /// The user's own services if `services` is empty.
    pub(crate) fn of(services: &[ServiceView]) -> Self {
        Self(if services.is_empty() { vec![OWN.into()] } else { services.iter().map(id).collect() })
    }

    pub(crate) fn includes(&self, service: &ServiceView) -> bool {
        let names_it = |named: &String| *named == id(service) || named == OWN && service.own;
        self.0.is_empty() || self.0.iter().any(names_it)
    }
}

/// The hash also covers the scope, so a file that has lost a line opens nothing.
fn digest(key: &str, opened: &[String]) -> blake3::Hash {
    let lines: Vec<&str> = [key].into_iter().chain(opened.iter().map(String::as_str)).collect();
    blake3::hash(lines.join("\n").as_bytes())
}

fn id(service: &ServiceView) -> String {
    format!("{}/{}", service.owner_id, service.name)
}

/// Refuses a request whose key does not open a service.
pub(super) fn check_scope(scope: Option<&Scope>, service: &ServiceView) -> Result<(), ApiError> {
    if scope.is_none_or(|scope| scope.includes(service)) {
        return Ok(());
    }
    let name = service.full_name();
    let add = ShellCommand::new("gpuvine services add-key NAME --service").arg(&name);
    let message =
        format!("this key does not open {name}: its maker can create another with `{add}`");
    Err(Code::NotAllowed.error(message))
}

#[derive(Clone)]
pub(crate) struct Keys(pub(crate) PathBuf);

impl Keys {
    fn path(&self, name: &str) -> io::Result<PathBuf> {
        let is_plain = name.chars().all(|next| next.is_ascii_alphanumeric() || "_-".contains(next));
        match is_plain && (1..=64).contains(&name.len()) {
            true => Ok(self.0.join(name)),
            false => Err(io::Error::new(
                ErrorKind::InvalidInput,
                "use up to 64 letters, digits, `-` and `_`",
            )),
        }
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut names: Vec<_> =
            files.filter_map(|file| file.file_name().into_string().ok()).collect();
        names.retain(|name| self.path(name).is_ok());
        names.sort_unstable();
        names
    }

    /// Returns the new key, which is stored nowhere.
    pub(crate) fn add(&self, name: &str, Scope(opened): &Scope) -> io::Result<String> {
        let path = self.path(name)?;
        let mut secret = [0; 20];
        SysRng.try_fill_bytes(&mut secret).map_err(io::Error::other)?;
        let key = format!("{PREFIX}{name}-{}", HEXLOWER.encode(&secret));
        create_private_folder(&self.0)?;
        let mut file = File::create_new(&path)?;
        let text = format!("{}\n{}\n", digest(&key, opened), opened.join("\n"));
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written.inspect_err(|_| best_effort::remove_file(&path))?;
        File::open(&self.0)?.sync_all().map(|()| key)
    }

    pub(crate) fn revoke(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)?)?;
        File::open(&self.0)?.sync_all()
    }

    /// Whether any key opens a service.
    pub(crate) fn open(&self, service: &ServiceView) -> bool {
        let mut keys = self.names().into_iter().filter_map(|name| self.read(&name));
        keys.any(|(_, scope)| scope.includes(service))
    }

    /// `None` if the key is wrong or revoked.
    pub(super) fn scope_of(&self, key: &str) -> Option<Scope> {
        let (name, _) = key.strip_prefix(PREFIX)?.rsplit_once('-')?;
        let (hash, scope) = self.read(name)?;
        // Hashes are compared in constant time.
        (hash == digest(key, &scope.0)).then_some(scope)
    }

    fn read(&self, name: &str) -> Option<(blake3::Hash, Scope)> {
        let text = fs::read_to_string(self.path(name).ok()?).ok()?;
        let text = text.trim_start_matches('\u{feff}');
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        let hash = blake3::Hash::from_hex(lines.next()?).ok()?;
        Some((hash, Scope(lines.map(str::to_owned).collect())))
    }
}
