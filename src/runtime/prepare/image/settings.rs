//! Applies the settings of an image as `docker run` does: its variables, user and entry point.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::Container;
use crate::model::shell_command::ShellCommand;
use crate::runtime::environment::gpus::OWN_DEVICES;
use crate::runtime::os::programs::find_program;
use crate::runtime::prepare::tell;

pub(super) type Variables = BTreeMap<OsString, OsString>;

/// Variables that describe an account of the node. A container has its own, unless the user sets
/// them.
pub(super) const ACCOUNT_VARIABLES: [&str; 5] = ["PATH", "HOME", "USER", "LOGNAME", "SHELL"];

/// Variables that choose GPUs. A container has only those of its task.
pub(super) const GPU_VARIABLES: [&str; 4] =
    ["CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "NVIDIA_VISIBLE_DEVICES", OWN_DEVICES];

/// Variables for which a node only has a default. The value of an image comes first.
pub(super) const DEFAULT_VARIABLES: [&str; 5] = [
    "LANG",
    "OMP_NUM_THREADS",
    "PYTHONUNBUFFERED",
    "TF_FORCE_GPU_ALLOW_GROWTH",
    "XLA_PYTHON_CLIENT_PREALLOCATE",
];

/// Programs that run their arguments as a command.
const WRAPPERS: [&str; 5] = ["catatonit", "docker-init", "dumb-init", "env", "tini"];

/// Most bytes of an entry point that is read as a script.
const SCRIPT_MAX: u64 = 1 << 20;

/// The part of an image's configuration that describes its process.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Settings {
    entrypoint: Option<Vec<String>>,
    env: Option<Vec<String>>,
    user: String,
    working_dir: PathBuf,
}

/// A user of an image.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) ids: (u32, u32),
    pub(super) home: PathBuf,
}

impl Settings {
    /// The variables of the command, except for a default of `HOME`. `of_podman` also has those of
    /// the GPUs' description, and a `PATH` for an image without one.
    pub(super) fn variables(&self, container: &Container, of_podman: &[String]) -> Variables {
        // Podman takes them for a terminal and for root.
        let of_podman =
            of_podman.iter().filter(|it| !it.starts_with("TERM=") && !it.starts_with("HOME="));
        let of_image =
            self.env.iter().flatten().chain(of_podman).filter_map(|it| it.split_once('='));
        let mut variables: Variables =
            of_image.map(|(name, value)| (name.into(), value.into())).collect();
        for (name, value) in std::env::vars_os() {
            let is_in = |names: &[String]| names.iter().any(|it| name == it.as_str());
            let gives_way = is_in(&container.defaults) && variables.contains_key(&name);
            if !is_in(&container.unset) && !gives_way {
                variables.insert(name, value);
            }
        }
        // As root, GNU tar would restore the owners of files, but the container has only one user.
        variables.entry("TAR_OPTIONS".into()).or_insert_with(|| "--no-same-owner".into());
        variables
    }

    /// The user of the command. To be called in the container.
    pub(super) fn user(&self, container: &Container) -> User {
        let [users, groups] = ["/etc/passwd", "/etc/group"]
            .map(|file| String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned());
        let is_set = !container.unset.iter().any(|name| name == "USER");
        let wants_root = is_set && std::env::var_os("USER").is_some_and(|user| user == "root");
        let named =
            if wants_root || ["", "root"].contains(&&*self.user) { "0" } else { &self.user };
        find_user(named, &users, &groups).unwrap_or_else(|| {
            tell(&format!("the image has no user {named}, so the command runs as root"));
            User { ids: (0, 0), home: "/".into() }
        })
    }

    /// The whole command line, and the folder in which it starts. To be called in the container.
    ///
    /// Docker starts in the image's `WORKDIR`, but a job starts in `folder`, where its results are
    /// kept. So programs and scripts that only `WORKDIR` has are named by their full paths.
    pub(super) fn command_line(
        &self,
        container: &Container,
        line: &[OsString],
        folder: PathBuf,
        variables: &Variables,
    ) -> (Vec<OsString>, PathBuf) {
        let of_image = Path::new("/").join(&self.working_dir);
        let mut words: Vec<OsString> = match container.entry_point.as_deref() {
            Some("") => Vec::new(),
            Some(program) => vec![program.into()],
            None => self.entrypoint.iter().flatten().map(Into::into).collect(),
        };
        // After the entry point come a program and perhaps its script.
        let (count, has_entry_point) = (words.len() + 2, !words.is_empty());
        // The client puts the interpreter before a script, and the entry point may be that one.
        let program = words.iter().rfind(|word| !word.as_encoded_bytes().starts_with(b"-"));
        let is_repeated = line.get(1).is_some_and(|it| folder.join(it).is_file())
            && program.is_some_and(|it| language(it) == language(&line[0]));
        if container.entry_point.is_none()
            && !is_repeated
            && !runs_arguments(&words, &of_image, variables)
        {
            let entry_point = words.iter().fold(ShellCommand::default(), ShellCommand::arg);
            tell(&format!(
                "the image's entry point `{entry_point}` gets the command as its arguments; to run \
                 the command itself, add --entrypoint ''"
            ));
        }
        words.extend_from_slice(&line[usize::from(is_repeated)..]);
        let is_of_image = |at: usize, word: &OsStr| {
            let is_searched = at == 0 && !word.as_encoded_bytes().contains(&b'/');
            !is_searched && of_image.join(word).is_file() && !folder.join(word).exists()
        };
        let found: Vec<usize> =
            (0..count.min(words.len())).filter(|at| is_of_image(*at, &words[*at])).collect();
        let shown = of_image.display();
        if !found.is_empty() && !container.has_directory {
            tell(&format!("the command starts in {shown} of the image, which keeps no results"));
            return (words, of_image);
        }
        let has_files = of_image.parent().is_some()
            && fs::read_dir(&of_image).is_ok_and(|mut it| it.next().is_some());
        let may_need_folder = has_files && (has_entry_point || !container.has_directory);
        if !found.is_empty() || may_need_folder {
            tell(&format!(
                "the command starts in the job's directory, not in {shown} of the image"
            ));
        }
        for at in found {
            words[at] = of_image.join(&words[at]).into();
        }
        (words, folder)
    }
}

/// Whether an entry point is known to run its arguments as a command. Most are scripts that end
/// with `exec "$@"`.
fn runs_arguments(entry_point: &[OsString], folder: &Path, variables: &Variables) -> bool {
    let passes_on =
        |text: &[u8]| text.windows(2).any(|pair| pair == b"$@" || pair == b"$*" || pair == b"{@");
    let is_passing_script = |word: &OsStr| {
        let path = variables.get(OsStr::new("PATH")).map_or_else(OsString::new, Clone::clone);
        let file = find_program(word, &path).unwrap_or_else(|| folder.join(word));
        let is_small =
            file.metadata().is_ok_and(|found| found.is_file() && found.len() < SCRIPT_MAX);
        is_small && fs::read(file).is_ok_and(|text| !text.contains(&0) && passes_on(&text))
    };
    let is_wrapper = |word: &OsString| {
        word.as_encoded_bytes().starts_with(b"-") || WRAPPERS.contains(&language(word).as_str())
    };
    // The arguments after a shell's `-c SCRIPT` are lost unless that script names them.
    if let Some(position) = entry_point.iter().position(|word| word == "-c") {
        return entry_point
            .get(position + 1)
            .is_some_and(|word| passes_on(word.as_encoded_bytes()));
    }
    entry_point.iter().all(is_wrapper)
        || entry_point
            .iter()
            .any(|word| passes_on(word.as_encoded_bytes()) || is_passing_script(word))
}

/// The name of a program without its folder and its version, such as `python`.
fn language(program: &OsStr) -> String {
    let name = Path::new(program).file_name().unwrap_or_default().to_string_lossy();
    name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '.').to_owned()
}

/// Reads `USER[:GROUP]`, each a name or a number, with the texts of `/etc/passwd` and `/etc/group`.
fn find_user(named: &str, users: &str, groups: &str) -> Option<User> {
    fn entry<'a>(file: &'a str, key: &str) -> Vec<&'a str> {
        let mut entries = file.lines().map(|line| line.split(':').collect::<Vec<_>>());
        entries.find(|fields| fields[0] == key || fields.get(2) == Some(&key)).unwrap_or_default()
    }
    let (user, group) = named.split_once(':').unwrap_or((named, ""));
    let account = entry(users, user);
    let uid = account.get(2).unwrap_or(&user).parse().ok()?;
    let gid = match group {
        "" => account.get(3).unwrap_or(&"0").parse().ok()?,
        _ => entry(groups, group).get(2).unwrap_or(&group).parse().ok()?,
    };
    let default_home = if uid == 0 { "/root" } else { "/" };
    Some(User { ids: (uid, gid), home: account.get(5).unwrap_or(&default_home).into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_a_name_or_a_number_with_or_without_a_group() {
        let find = |named| find_user(named, "\napp:x:1000:100::/home/app:/bin/sh\n", "lab:x:7:\n");
        for (named, ids, home) in [
            ("app", (1000, 100), "/home/app"),
            ("1000:lab", (1000, 7), "/home/app"),
            ("55", (55, 0), "/"),
            ("55:66", (55, 66), "/"),
        ] {
            assert_eq!(find(named), Some(User { ids, home: home.into() }), "{named}");
        }
        assert_eq!((find("other"), find("app:other")), (None, None));
    }
}
