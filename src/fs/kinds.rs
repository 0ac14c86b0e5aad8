//! Tells from its name what a file probably is.

use super::logs::{is_log, is_record};
use crate::model::files::split;

/// Hidden names that belong to the formats of checkpoints, arrays and Hydra's runs, or that mark
/// the end of some work.
const HIDDEN_PARTS: &str = ".complete .completed .done .finished .hydra .metadata .ready \
    .snapshot_metadata .success .zarray .zattrs .zgroup .zmetadata";

/// The caches that tools write into a project.
const TOOL_CACHES: &str = "__pycache__ .ipynb_checkpoints .mypy_cache .pytest_cache .ruff_cache";

/// How the files with the outcomes of Python calls begin. The Python package fetches them itself.
const CALL_OUTCOME: &[u8] = b".call-result-";

const WEIGHTS: &str = "ckpt distcp gguf keras msgpack onnx pdparams pt pth safetensors";

/// Binary formats for arrays, tables, archives and media.
const BINARY_DATA: &str = "7z arrow avi bin bmp bz2 dcm feather flac gif gz h5 hdf5 idx jpeg jpg \
    lmdb mat mdb mkv model mov mp3 mp4 nc nii npy npz ogg parquet ply png rar tar tfrecord \
    tfrecords tgz tif tiff wav webm webp xz zip zst";

/// Formats that hold data as a rule, but sometimes a login.
const OTHER_DATA: &str = "dat data db fa fasta joblib ndjson pdb pickle pkl sqlite sqlite3 xlsx";

const SOURCES: &str = "a ac am asm bash bat bazel bzl c c++ cc cjs cl cmake cmd command cpp cs csh \
    cu cuh cxx desktop dll dockerfile dylib egg el exe f f03 f08 f77 f90 f95 fish glsl go gradle \
    h h++ hh hip hpp hs hxx in inc inl ipp jar java jl js jsx ksh kt lua m m4 make metal mjs mk \
    mm mojo nf ninja nix o pbs php pl pm proto ps1 ptx pxd pxi py pyc pyd pyi pyw pyx r rb rs s \
    sbatch scala sh slurm smk so swift tcl tpp ts tsx vbs vim whl zig zsh";

/// Files that programs obey, or whose commands they run.
const RECIPES: &str = "agents.md cargo.lock cargo.toml claude.md cmakecache.txt \
    cmakelists.txt cmakepresets.json compose.yaml compose.yml conda-lock.yml configure \
    containerfile docker-compose.yaml docker-compose.yml dockerfile dvc.yaml gemfile gemini.md \
    gnumakefile go.mod gpuvine.toml jenkinsfile justfile makefile meson.build mise.toml mypy.ini \
    package-lock.json package.json pdm.lock pipfile pipfile.lock pixi.lock pixi.toml poetry.lock \
    pom.xml pyproject.toml pytest.ini rakefile sconscript sconstruct setup.cfg snakefile \
    taskfile.yml tox.ini uv.lock uv.toml vagrantfile yarn.lock";

/// Words in the names of lists of packages, such as `requirements-dev.txt` and `conda_env.yml`.
const OF_PIP_LISTS: &str = "constraints requirements";
const OF_CONDA_LISTS: &str = "env environment";

/// Folders that tools fill from the sources of a project, or from a registry.
const BUILT: &str = ".pdm-build __pycache__ __pypackages__ _build build cmake-build-debug dist \
    eggs htmlcov node_modules pip-wheel-metadata site-packages";

/// Whether a list of words, with spaces between them, has a word in any case.
pub(crate) fn is_among(word: &[u8], list: &str) -> bool {
    list.split(' ').any(|known| word.eq_ignore_ascii_case(known.as_bytes()))
}

/// The part of a name after its last dot. Empty if there is no dot.
pub(crate) fn extension(path: &[u8]) -> &[u8] {
    let name = split(path).1;
    name.iter().rposition(|byte| *byte == b'.').map_or(b"", |dot| &name[dot + 1..])
}

/// The runs of letters in a name: `wandb_key.txt` has three.
pub(crate) fn words(name: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    name.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| !word.is_empty())
}

pub(crate) fn is_hidden(path: &[u8]) -> bool {
    let (folder, name) = split(path);
    name.starts_with(b".") && (folder.is_empty() || !is_among(name, HIDDEN_PARTS))
}

pub(crate) fn is_weights(path: &[u8]) -> bool {
    is_among(extension(path), WEIGHTS) || path.ends_with(b".pth.tar")
}

pub(crate) fn is_binary_data(path: &[u8]) -> bool {
    is_weights(path) || is_among(extension(path), BINARY_DATA)
}

/// A `.txt` file does not count, because people keep keys in such files, too.
pub(crate) fn is_data(path: &[u8]) -> bool {
    is_binary_data(path)
        || is_among(extension(path), OTHER_DATA)
        || is_log(path)
        || is_record(path) && extension(path) != b"txt"
}

pub(crate) fn is_code(path: &[u8]) -> bool {
    let (folder, name) = split(path);
    let is_list = match extension(path) {
        b"txt" => {
            is_among(split(folder).1, OF_PIP_LISTS)
                || words(name).any(|word| is_among(word, OF_PIP_LISTS))
        }
        b"yaml" | b"yml" => {
            name.starts_with(b"environment")
                || folder.is_empty() && words(name).any(|word| is_among(word, OF_CONDA_LISTS))
        }
        _ => false,
    };
    is_list || is_among(extension(path), SOURCES) || is_among(name, RECIPES)
}

/// Whether a file is an archive of code, which may contain any other file.
pub(crate) fn is_package(path: &[u8]) -> bool {
    is_among(extension(path), "a egg jar whl")
}

/// Whether Python, gpuvine or another tool has written the file or folder with this name for its
/// own use. It is a result only if `--out` names it.
pub(crate) fn is_tool_cache(name: &[u8]) -> bool {
    is_among(name, TOOL_CACHES) || name.ends_with(b".egg-info") || name.starts_with(CALL_OUTCOME)
}

pub(crate) fn is_built(path: &[u8]) -> bool {
    is_among(split(path).1, BUILT) || is_among(extension(path), "egg-info dist-info")
}
