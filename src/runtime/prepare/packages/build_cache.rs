//! Keeps the wheels that are built for different GPUs, or with different variables, apart.
//!
//! uv finds a built wheel by its source alone, although many builds look for a GPU or read
//! variables. So each kind of build has a cache of its own, in which the folders with downloads are
//! links to those of the other caches.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use super::{is_refresh, requirements};
use crate::model::compat::variables::PROJECT_DIR;
use crate::model::torch::BACKEND_VARIABLE;
use crate::model::user_environment::UserEnvironment;
use crate::runtime::prepare::cuda::own_gpu;
use crate::runtime::prepare::own_job;

/// The cache of tasks without GPUs and without variables for builds. The others add to its name.
const PLAIN: &str = "uv";

/// The folder of uv with all unpacked wheels, each under a random name.
const UNPACKED: &str = "archive-v0";

/// How the names of uv's other folders begin that have nothing built. Checkouts from git are not
/// among them, because a build leaves its objects there.
const DOWNLOADS: [&str; 2] = ["simple-v", "wheels-v"];

/// The cache of pip for the plain kind, and its folder with downloads.
const OF_PIP: &str = "pip";
const DOWNLOADS_OF_PIP: &str = "http-v2";

/// The folder with a file for each project whose packages were built again with `--refresh`.
const REFRESHED: &str = "refreshed";

const COMPILER_VARIABLES: &str = "CC CFLAGS CPPFLAGS CUDAARCHS CUDACXX CUDAFLAGS CUDA_HOME \
    CUDA_PATH CUDNN_HOME CUDNN_PATH CXX CXXFLAGS LDFLAGS ROCM_HOME ROCM_PATH";

/// A variable with one of these words is for builds, as `CMAKE_ARGS` is.
const BUILD_WORDS: &str = "CMAKE NVCC SKBUILD";

/// So is a variable with a word of each of these lists, as `FORCE_CUDA` is.
const SWITCHES: &str =
    "ARCH ARCHITECTURES ARCHS BUILD DISABLE ENABLE FORCE NO ONLY SKIP USE WITH WITHOUT";
const PARTS: &str = "CPU CUDA CXX11 EXT EXTENSION EXTENSIONS GPU HIP OPS ROCM";

/// DeepSpeed has such a variable for each of its extensions.
const BUILD_PREFIXES: [&str; 3] = ["DS_BUILD_", "FLASH_ATTENTION_", "XFORMERS_BUILD_"];

/// What decides how the packages of a task are built, besides their sources.
#[derive(Clone, Debug, Default)]
pub(super) struct BuildKind {
    /// Empty for the plain kind, and otherwise `-` and a hash.
    pub(super) suffix: String,
    /// The same without regard to `--refresh`, which another job may use while an array runs.
    pub(super) lasting_suffix: String,
}

impl BuildKind {
    /// The kind of this task. Creates its cache.
    pub(super) fn prepare(cache: &Path, list: &Path, wanted: &UserEnvironment) -> io::Result<Self> {
        let variables =
            std::env::vars_os().filter(|(name, _)| is_for_builds(&name.to_string_lossy()));
        let mut facts: Vec<String> = variables.map(|variable| format!("{variable:?}")).collect();
        facts.sort_unstable();
        if let Some(gpu) = own_gpu() {
            facts.push(gpu.to_string());
            // An extension works only with the torch for which it was built.
            facts.extend(wanted.versions.get("torch").cloned());
            facts.extend(wanted.builds.get("torch").cloned());
            facts.extend(requirements::line_for(list, "torch"));
            facts.extend(locked_torch(list));
            facts.extend(std::env::var(BACKEND_VARIABLE));
        }
        let lasting_suffix = suffix_for(&facts);
        facts.extend(last_refresh(cache, list)?);

        let kind = Self { suffix: suffix_for(&facts), lasting_suffix };
        share_downloads(cache, &kind.uv_cache(cache))?;
        kind.share_downloads_of_pip(cache)?;
        Ok(kind)
    }

    pub(super) fn uv_cache(&self, cache: &Path) -> PathBuf {
        cache.join(format!("{PLAIN}{}", self.suffix))
    }

    pub(super) fn pip_cache(&self, cache: &Path) -> PathBuf {
        cache.join(format!("{OF_PIP}{}", self.suffix))
    }

    fn share_downloads_of_pip(&self, cache: &Path) -> io::Result<()> {
        fs::create_dir_all(cache.join(OF_PIP).join(DOWNLOADS_OF_PIP))?;
        fs::create_dir_all(self.pip_cache(cache))?;
        link(&self.pip_cache(cache), OF_PIP, DOWNLOADS_OF_PIP)
    }
}

fn suffix_for(facts: &[String]) -> String {
    if facts.is_empty() {
        return String::new();
    }
    let hash = blake3::hash(facts.join("\0").as_bytes());
    format!("-{}", &hash.to_hex()[..16])
}

/// The lines with the versions of torch in a lock file.
fn locked_torch(list: &Path) -> Vec<String> {
    let text = fs::read_to_string(list).unwrap_or_default();
    let lines = text.lines().zip(text.lines().skip(1));
    let entries = lines.filter(|(name, _)| *name == "name = \"torch\"");
    entries.map(|(_, version)| version.to_owned()).collect()
}

fn is_for_builds(name: &str) -> bool {
    let has_word_of =
        |list: &str| name.split('_').any(|word| list.split(' ').any(|listed| listed == word));
    let begins_with = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    let is_named = COMPILER_VARIABLES.split(' ').any(|listed| listed == name);

    !begins_with(&["GPUVINE_", "SLURM_", "TF_FORCE_", "UV_"])
        && (is_named
            || begins_with(&BUILD_PREFIXES)
            || has_word_of(BUILD_WORDS)
            || has_word_of(SWITCHES) && has_word_of(PARTS))
}

/// The latest job with `--refresh` of this project, which may be this job. Later jobs use its
/// builds.
fn last_refresh(cache: &Path, list: &Path) -> io::Result<Option<String>> {
    let project = PathBuf::from(std::env::var_os(PROJECT_DIR).unwrap_or_default()).join(list);
    let hash = blake3::hash(project.as_os_str().as_encoded_bytes());
    let file = cache.join(REFRESHED).join(&hash.to_hex()[..24]);
    if !is_refresh() {
        return Ok(fs::read_to_string(file).ok());
    }

    let job = own_job();
    fs::create_dir_all(cache.join(REFRESHED))?;
    fs::write(file, &job)?;
    Ok(Some(job))
}

/// Links the folders with downloads that `own` lacks to those of the other caches. Their names
/// depend on the version of uv, so each stays in the cache in which uv has created it.
fn share_downloads(cache: &Path, own: &Path) -> io::Result<()> {
    let plain = cache.join(PLAIN);
    fs::create_dir_all(plain.join(UNPACKED))?;
    fs::create_dir_all(own)?;

    // `uv cache clean` in a task may have removed the folders to which links lead.
    for entry in fs::read_dir(own)?.flatten().filter(|entry| !entry.path().exists()) {
        let _ = fs::remove_file(entry.path());
    }
    link(own, PLAIN, UNPACKED)?;
    for other in folders_in(cache).filter(|name| name.split('-').next() == Some(PLAIN)) {
        for folder in folders_in(&cache.join(&other)) {
            if DOWNLOADS.iter().any(|start| folder.starts_with(start)) {
                link(own, &other, &folder)?;
            }
        }
    }
    Ok(())
}

/// Links a folder of another cache into `own`, unless `own` has that folder.
fn link(own: &Path, other: &str, folder: &str) -> io::Result<()> {
    match symlink(Path::new("..").join(other).join(folder), own.join(folder)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// The names of the folders in a folder, without links.
fn folders_in(folder: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    folders.filter_map(|entry| entry.file_name().into_string().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_for_builds_are_told_from_those_for_the_command() {
        let for_builds = "FORCE_CUDA TORCH_CUDA_ARCH_LIST CMAKE_ARGS MMCV_WITH_OPS DS_BUILD_OPS CXX \
            FLASH_ATTENTION_FORCE_CXX11_ABI TCNN_CUDA_ARCHITECTURES";
        let others = "CUDA_VISIBLE_DEVICES PYTORCH_CUDA_ALLOC_CONF TF_FORCE_GPU_ALLOW_GROWTH \
            TORCH_FORCE_NO_WEIGHTS_ONLY_LOAD SEARCH_SPACE CUDA_LAUNCH_BLOCKING USE_WANDB ARCH BUILD_ID";

        assert_eq!(for_builds.split(' ').find(|name| !is_for_builds(name)), None);
        assert_eq!(others.split(' ').find(|name| is_for_builds(name)), None);
    }

    #[test]
    fn two_caches_share_their_downloads_and_not_their_builds() {
        let cache = tempfile::tempdir().unwrap();
        let [first, second] = ["uv-1", "uv-2"].map(|name| cache.path().join(name));
        let folders = [UNPACKED, "wheels-v5", "sdists-v9", "git-v0"];
        share_downloads(cache.path(), &first).unwrap();
        for folder in folders {
            fs::create_dir_all(first.join(folder).join("a")).unwrap();
        }

        share_downloads(cache.path(), &second).unwrap();
        assert_eq!(
            folders.map(|folder| second.join(folder).join("a").exists()),
            [true, true, false, false]
        );
    }
}
