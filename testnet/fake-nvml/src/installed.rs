//! A copy of the library with a scenario of its own.

use std::env::consts::{DLL_PREFIX, DLL_SUFFIX};
use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::{env, fs};

use super::Scenario;

/// How the names of the files begin that stand for processes with NVML open.
pub(super) const CLIENT: &str = "nvml.client.";

/// A copy of the library, for one test.
#[derive(Debug)]
pub struct FakeNvml {
    library: PathBuf,
}

impl FakeNvml {
    /// Copies the library into a folder.
    ///
    /// # Errors
    /// If the library was not built, or the folder cannot be written to.
    pub fn new(folder: &Path, scenario: &Scenario) -> Result<Self> {
        let library = folder.join(format!("nvml{DLL_SUFFIX}"));
        fs::copy(built()?, &library)?;
        for name in ["libcuda.so.1", "libnccl.so.2"] {
            std::os::unix::fs::symlink(&library, folder.join(name))?;
        }
        let fake = Self { library };
        fake.play(scenario)?;
        Ok(fake)
    }

    /// The path of the copy.
    pub fn library(&self) -> &Path {
        &self.library
    }

    /// From now on, what processes allocate shows in NVML, and fails when their GPU is full. The
    /// variable `FAKE_CUDA_LOAD` of such a process is the utilization that it causes.
    ///
    /// # Errors
    /// If the folder cannot be written to.
    pub fn count_allocations(&self) -> Result<()> {
        let folder = self.library.with_file_name(crate::allocations::FOLDER);
        fs::create_dir(&folder)?;
        // Tasks may run as other users.
        fs::set_permissions(folder, std::os::unix::fs::PermissionsExt::from_mode(0o1777))
    }

    /// Whether a process has NVML open. A reset or a reload of the real driver fails then.
    pub fn is_open_in(&self, pid: u32) -> bool {
        self.library.with_file_name(format!("{CLIENT}{pid}")).exists()
    }

    /// Changes what the library answers from now on.
    ///
    /// # Errors
    /// If the folder cannot be written to.
    pub fn play(&self, scenario: &Scenario) -> Result<()> {
        // Replaced at once, because another process may read it.
        let new = self.library.with_extension("new");
        fs::write(&new, serde_json::to_vec_pretty(scenario)?)?;
        fs::rename(new, scenario_of(&self.library))
    }

    /// Like [`Self::play`], as the package of another version of the driver does it: the library
    /// gets a new time.
    ///
    /// # Errors
    /// If the folder cannot be written to.
    pub fn install(&self, scenario: &Scenario) -> Result<()> {
        self.play(scenario)?;
        let later = self.library.metadata()?.modified()? + std::time::Duration::from_secs(1);
        fs::File::open(&self.library)?.set_modified(later)
    }

    /// Removes functions from the library, as if it belonged to an older driver. Call it before the
    /// library is loaded. Works only where libraries are ELF files.
    ///
    /// # Errors
    /// If the library does not have such a function, or cannot be written to.
    pub fn remove(&self, functions: &[&str]) -> Result<()> {
        let mut bytes = fs::read(&self.library)?;
        for function in functions {
            // Renames the entry in the table of names, so that nobody finds it.
            let entry = format!("\0{function}\0");
            let found = |bytes: &[u8]| {
                bytes.windows(entry.len()).position(|window| window == entry.as_bytes())
            };
            let missing = || Error::new(ErrorKind::NotFound, format!("no function {function}"));
            let mut at = Some(found(&bytes).ok_or_else(missing)?);
            while let Some(start) = at {
                bytes[start + 1] = b'x';
                at = found(&bytes);
            }
        }
        fs::write(&self.library, bytes)
    }
}

/// The scenario that belongs to a copy of the library.
pub(super) fn scenario_of(library: &Path) -> PathBuf {
    library.with_file_name("nvml.json")
}

/// The library that cargo has built together with this program.
fn built() -> Result<PathBuf> {
    let program = env::current_exe()?;
    let name = format!("{DLL_PREFIX}fake_nvml{DLL_SUFFIX}");
    let builds = program.ancestors().find_map(|folder| {
        // Cargo keeps a folder for each set of options with which it has built a crate.
        folder.join("build/fake-nvml").read_dir().ok()
    });

    let libraries = builds.into_iter().flatten().flatten();
    let libraries = libraries.map(|build| build.path().join("out").join(&name));
    let dated = libraries.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    dated.max().map(|(_, newest)| newest).ok_or_else(|| {
        let told = format!("{name} was not built with {}: build the workspace", program.display());
        Error::new(ErrorKind::NotFound, told)
    })
}
