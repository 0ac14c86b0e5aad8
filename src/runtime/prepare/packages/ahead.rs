//! Downloads the packages of a waiting job into the cache. It builds nothing and keeps no
//! environment, because the task has no GPU.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use super::calls::asks_index;
use super::{Format, Installation, builds, following, requirements};
use crate::runtime::os::processes::MARK;
use crate::runtime::prepare::PrepareError;
use crate::runtime::prepare::places::InstallFolder;
use crate::runtime::storage::task_folders::remove;

/// The job reports failures when it installs its packages itself.
pub(in crate::runtime::prepare) fn download(candidates: &OsStr, cache: &Path, list: &Path) {
    // pixi cannot be told to build nothing.
    if Format::of(list) != Format::Pixi {
        let _ = try_download(candidates, cache, list);
    }
}

fn try_download(candidates: &OsStr, cache: &Path, list: &Path) -> Result<(), PrepareError> {
    let mut wanted = following::read();
    wanted.direct.clear();
    wanted.without_list = None;
    let place = InstallFolder::take(cache, std::env::var_os(MARK).unwrap_or_default())?;
    let installation = Installation {
        place: place.folder.clone(),
        only_downloads: true,
        ..Installation::new(candidates, cache, list, &wanted)?
    };

    // uv builds an editable package even if it is told to build nothing.
    let is_editable = match Format::of(list) {
        Format::Requirements => !requirements::built(list).is_empty(),
        format => format == Format::Setup,
    };
    // uv downloads nothing of a list that needs a build. Most of the bytes are those of torch.
    if is_editable || following::install(&installation).is_err() {
        let version = wanted.versions.get("torch");
        let has_torch = version.is_some() || requirements::line_for(list, "torch").is_some();
        // The job would not use the build of PyPI.
        if has_torch && wanted.builds.is_empty() {
            let constraints = place.folder.join("torch.txt");
            fs::write(
                &constraints,
                version.map(|version| format!("torch=={version}")).unwrap_or_default(),
            )?;
            installation.create(&[])?;
            builds::provide(
                &Installation { constraints: Some(constraints), ..installation },
                "torch",
            );
        }
    }
    Ok(remove(&place.folder)?)
}

impl Installation<'_> {
    /// The options that keep uv from building, if it is called with these arguments for a download.
    pub(super) fn options_without_builds(&self, arguments: &[&str]) -> &'static [&'static str] {
        if !self.only_downloads {
            &[]
        } else if arguments.contains(&"--locked") {
            &["--no-build", "--no-install-workspace"]
        } else if asks_index(arguments) {
            &["--no-build"]
        } else {
            &[]
        }
    }
}
