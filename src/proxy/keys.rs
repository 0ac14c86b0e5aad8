//! The keys for `gpuvine connect --listen`. Each has a file with its name, which contains its hash.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use data_encoding::HEXLOWER;
use rand::TryRng as _;
use rand::rngs::SysRng;

const PREFIX: &str = "gv-";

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
    pub(crate) fn add(&self, name: &str) -> io::Result<String> {
        let path = self.path(name)?;
        let mut secret = [0; 20];
        SysRng.try_fill_bytes(&mut secret).map_err(io::Error::other)?;
        let key = format!("{PREFIX}{name}-{}", HEXLOWER.encode(&secret));
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let mut file = File::create_new(&path)?;
        let written =
            writeln!(file, "{}", blake3::hash(key.as_bytes())).and_then(|()| file.sync_all());
        written.inspect_err(|_| drop(fs::remove_file(&path)))?;
        File::open(&self.0)?.sync_all().map(|()| key)
    }

    pub(crate) fn revoke(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)?)?;
        File::open(&self.0)?.sync_all()
    }

    pub(super) fn has(&self, key: &str) -> bool {
        let stored = || {
            let (name, _) = key.strip_prefix(PREFIX)?.rsplit_once('-')?;
            blake3::Hash::from_hex(fs::read_to_string(self.path(name).ok()?).ok()?.trim()).ok()
        };
        // Hashes are compared in constant time.
        stored() == Some(blake3::hash(key.as_bytes()))
    }
}
