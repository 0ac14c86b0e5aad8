//! Writes the systemd unit of the daemon, for the whole machine or for one user's session.

use std::path::{Path, PathBuf};

use super::environment;
use crate::cli::exit::Failure;
use crate::config::Paths;
use crate::config::machine::machine_id;

/// The text of the unit: a system service if there is a group, otherwise a user's service.
pub(super) fn unit(program: &Path, paths: &Paths, group: Option<&str>) -> Result<String, Failure> {
    let (program, dir, socket) = (quote(program)?, quote(&paths.dir)?, quote(&paths.socket)?);
    let variables = variables(paths);
    let machine = |group: &str| {
        format!(
            "# Runs as root, to start tasks as other users. The group can use the socket.\n\
             Group={group}\n"
        )
    };
    let (when, machine, target) = match group {
        Some(group) => (
            "After=network-online.target nss-user-lookup.target remote-fs.target\n\
             Wants=network-online.target\n"
                .into(),
            machine(group),
            "multi-user.target",
        ),
        None => (only_here(), String::new(), "default.target"),
    };
    Ok(format!(
        "# Written by `gpuvine service install`.\n\
         [Unit]\n\
         Description=gpuvine daemon\n\
         {when}\n\
         [Service]\n\
         Type=notify\n\
         ExecStart={program} up --dir {dir} --socket {socket}\n\
         {variables}\n\
         {machine}\
         # GPUs and network cards need pinned memory. A user gets what the system allows.\n\
         LimitMEMLOCK=infinity\n\
         Restart=on-failure\n\
         RestartSec=5\n\
         # Wrong usage or configuration: a restart does not help.\n\
         RestartPreventExitStatus=2\n\
         # After a restart, the daemon first reconnects to all running tasks.\n\
         TimeoutStartSec=infinity\n\
         # Stop only the daemon, not the tasks. A task that runs out of memory must not stop\n\
         # the daemon or other tasks.\n\
         KillMode=process\n\
         OOMPolicy=continue\n\
         TasksMax=infinity\n\
         # Otherwise a reload of systemd can move tasks out of the groups that limit them.\n\
         Delegate=yes\n\
         \n\
         [Install]\n\
         WantedBy={target}\n"
    ))
}

/// The line that names the file with the daemon's variables. systemd reads no quotes there.
fn variables(paths: &Paths) -> String {
    format!("EnvironmentFile=-{}", environment::file(paths).to_string_lossy().replace('%', "%%"))
}

/// An installed unit with this program and the file of variables. What its operator has added
/// stays.
pub(super) fn updated(unit: &str, program: &Path, paths: &Paths) -> Result<String, Failure> {
    let (program, variables) = (quote(program)?, variables(paths));
    let lacks_variables = !unit.lines().any(|line| line == variables);
    let added = if lacks_variables { format!("{variables}\n") } else { String::new() };
    let line =
        |line: &str| match line.strip_prefix("ExecStart=").and_then(|it| it.split_once(" up ")) {
            Some((_, options)) => format!("{added}ExecStart={program} up {options}\n"),
            None => format!("{line}\n"),
        };
    Ok(unit.lines().map(line).collect())
}

/// The socket of a unit's daemon.
pub(super) fn socket(unit: &str) -> Option<PathBuf> {
    let words = shlex::split(unit.lines().find_map(|line| line.strip_prefix("ExecStart="))?)?;
    let socket = words.into_iter().skip_while(|word| word != "--socket").nth(1)?;
    Some(socket.replace("%%", "%").replace("$$", "$").into())
}

/// Whether a unit is for this node on this machine.
pub(super) fn is_for(unit: &str, paths: &Paths) -> bool {
    let is_here = !unit.contains("\nConditionHost=") || unit.contains(&only_here());
    is_here && quote(&paths.dir).is_ok_and(|dir| unit.contains(&format!(" --dir {dir} ")))
}

/// Keeps a user's service from starting on other machines that share the user's home.
fn only_here() -> String {
    let name = || hostname::get().ok()?.into_string().ok();
    let is_plain = |host: &String| host.chars().all(|c| c.is_alphanumeric() || "-._".contains(c));
    let Some(host) = machine_id().or_else(name).filter(is_plain) else { return String::new() };
    format!("# Other machines may share this home.\nConditionHost={host}\n")
}

/// Quotes a path for `ExecStart=`.
fn quote(path: &Path) -> Result<String, Failure> {
    let text = path.to_str().filter(|text| !text.contains(char::is_control));
    let text = text.ok_or_else(|| {
        Failure::usage(format!("{} cannot be used in a systemd unit", path.display()))
    })?;
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '%' | '$' => quoted.extend([c, c]),
            c => quoted.push(c),
        }
    }
    Ok(quoted + "\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_whatever_is_in_it() {
        assert_eq!(quote(Path::new("/a b/100%/$HOME")).unwrap(), "\"/a b/100%%/$$HOME\"");
        assert_eq!(quote(Path::new("/\"\\")).unwrap(), "\"/\\\"\\\\\"");
        assert!(quote(Path::new("/a\nUser=root")).is_err());
    }

    #[test]
    fn an_installed_unit_keeps_its_socket_and_what_was_added() {
        let paths = Paths { dir: "/d".into(), socket: "/d/s".into() };
        let old = "Group=lab\nExecStart=\"/old\" up --dir \"/d\" --socket \"/1%% b\" --no-mdns\n";
        assert_eq!(socket(old), Some("/1% b".into()));
        let new = updated(old, Path::new("/new"), &paths).unwrap();
        let expected =
            old.replace("ExecStart=\"/old", "EnvironmentFile=-/d/environment\nExecStart=\"/new");
        assert_eq!(new, expected);
        assert_eq!(updated(&new, Path::new("/new"), &paths).unwrap(), new);
    }

    #[test]
    fn only_the_machines_service_has_a_group() {
        let paths = Paths { dir: "/d".into(), socket: "/s".into() };
        let system = unit(Path::new("/g"), &paths, Some("lab")).unwrap();
        assert!(system.contains("\nGroup=lab\n"));
        assert!(system.contains("\nExecStart=\"/g\" up --dir \"/d\" --socket \"/s\"\n"));
        let user = unit(Path::new("/g"), &paths, None).unwrap();
        assert!([&system, &user].iter().all(|unit| unit.contains("\nDelegate=yes\n")));
        assert!(!user.contains("Group=") && user.contains("\nWantedBy=default.target\n"));
    }
}
