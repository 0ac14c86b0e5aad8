//! Slurm's commands in a job, and the start-up files with which a shell finds them whatever its
//! script or its profile does to `PATH`. The command of a job reads those (`sources/script.rs`).

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use crate::runtime::SLURM_COMMANDS;

/// For `BASH_ENV`. Before each command, it puts the folder `@` first if a new `PATH` leads to
/// no `srun`, or to another one that is not a wrapper script. A function `srun` would not get the
/// signals of `kill $!`. The argument keeps `$_`, and the redirections keep this out of `set -x`.
const FOR_BASH: &str = r#"{
    _gpuvine_path() {
        local start=
        hash srun && read -rn 2 start <"${BASH_CMDS[srun]-}" || :
    [[ ${BASH_CMDS[srun]-} == @/srun || $start == '#!' && :$PATH: == *:@:* ]] || PATH=@:${PATH-}
        _gpuvine_checked=$PATH
    }
    trap '{ [[ ${PATH-} == "${_gpuvine_checked-}" ]] || _gpuvine_path "$_"; } 2>/dev/null' DEBUG
    BASH_ENV=$GPUVINE_BASH_ENV
    unset GPUVINE_BASH_ENV
    [[ $BASH_ENV ]] || unset BASH_ENV
    [[ ! -r ${BASH_ENV-} ]] || . "$BASH_ENV"
} 2>/dev/null
"#;

/// Creates links to this program in the folder of a keeper. Returns the folder with the links.
pub(super) fn link(folder: &Path, program: &Path) -> io::Result<PathBuf> {
    let commands = folder.join("slurm");
    fs::create_dir(&commands)?;
    SLURM_COMMANDS.iter().try_for_each(|name| symlink(program, commands.join(name)))?;
    fs::write(folder.join("for-bash"), FOR_BASH.replace('@', &quoted(&commands)))?;
    let alias = |name| format!("alias {name}={}\n", quoted(quoted(&commands.join(name)).as_ref()));
    fs::write(folder.join("for-sh"), SLURM_COMMANDS.map(alias).concat())?;
    Ok(commands)
}

pub(super) fn script(path: &Path, line: &str) -> io::Result<()> {
    fs::write(path, format!("#!/bin/sh\n{line}\n"))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))
}

pub(super) fn quoted(word: &Path) -> String {
    // Fails only for a NUL, which no path has.
    shlex::try_quote(&word.to_string_lossy()).unwrap_or_default().into_owned()
}
