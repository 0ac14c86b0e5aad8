//! The daemon as an agent of launchd, which runs it on a Mac while its user is logged in.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use super::{call, detached, environment};
use crate::cli::exit::Failure;
use crate::config::Paths;

const LABEL: &str = "gpuvine";

/// The path of the agent's description.
pub(super) fn file() -> Result<PathBuf, Failure> {
    let home =
        std::env::home_dir().ok_or_else(|| Failure::usage("cannot find your home: set HOME"))?;
    Ok(home.join(format!("Library/LaunchAgents/{LABEL}.plist")))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn string(path: &Path) -> String {
    format!("<string>{}</string>", escape(&path.to_string_lossy()))
}

/// Whether the description of an agent is that of this node.
pub(super) fn is_for(plist: &str, paths: &Paths) -> bool {
    plist.contains(&[Path::new("--dir"), &paths.dir].map(string).concat())
}

/// The description of the agent.
pub(super) fn plist(program: &Path, paths: &Paths) -> String {
    let [up, dir, socket] = ["up", "--dir", "--socket"].map(Path::new);
    let arguments = [program, up, dir, &paths.dir, socket, &paths.socket].map(string).concat();
    let mut variables = String::new();
    for (name, value) in environment::read(paths) {
        let _ =
            write!(variables, "<key>{}</key><string>{}</string>", escape(&name), escape(&value));
    }
    let log = string(&detached::log(paths));
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<plist version="1.0">
<dict>
  <key>Label</key><string>{LABEL}</string>
  <key>ProgramArguments</key><array>{arguments}</array>
  <key>EnvironmentVariables</key><dict>{variables}</dict>
  <key>StandardErrorPath</key>{log}
  <key>RunAtLoad</key><true/>
  <!-- Otherwise launchd throttles its CPU and disk, and so its transfers. -->
  <key>ProcessType</key><string>Interactive</string>
  <!-- Start it again after a failure, but not after `gpuvine leave`. -->
  <key>KeepAlive</key><dict><key>SuccessfulExit</key><false/></dict>
  <!-- What it has started continues when it stops. -->
  <key>AbandonProcessGroup</key><true/>
</dict>
</plist>
"#
    )
}

/// Writes the description, which launchd reads at the next login.
pub(super) fn install(program: &Path, paths: &Paths) -> Result<PathBuf, Failure> {
    let file = file()?;
    file.parent().map(fs::create_dir_all).transpose()?;
    fs::write(&file, plist(program, paths))?;
    Ok(file)
}

/// Installs and starts the agent, whose daemon does not run.
pub(super) fn start(program: &Path, paths: &Paths) -> Result<(), Failure> {
    stop();
    let file = install(program, paths)?;
    let load = |domain: &String| {
        call("launchctl", ["bootstrap".as_ref(), domain.as_ref(), file.as_os_str()])
    };
    let [desktop, any] = domains();
    load(&desktop).or_else(|failure| {
        // Somebody who has come by ssh may have no desktop, which an agent needs by default.
        let first = "<key>RunAtLoad</key>";
        let session =
            format!("<key>LimitLoadToSessionType</key><string>Background</string>{first}");
        fs::write(&file, plist(program, paths).replace(first, &session))?;
        load(&any).map_err(|_| failure)
    })
}

/// Makes launchd forget the agent, if it knows it. Otherwise it keeps an earlier description.
pub(super) fn stop() {
    for domain in domains() {
        let _ = call("launchctl", ["bootout", &format!("{domain}/{LABEL}")]);
    }
}

fn domains() -> [String; 2] {
    ["gui", "user"].map(|kind| format!("{kind}/{}", rustix::process::geteuid().as_raw()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_daemon_is_not_throttled() {
        let root = tempfile::tempdir().unwrap();
        let paths = Paths { dir: root.path().into(), socket: "/s".into() };

        let text = plist(Path::new("/g"), &paths);
        assert!(text.contains("<key>ProcessType</key><string>Interactive</string>"), "{text}");
    }

    #[test]
    fn paths_and_variables_stay_text_in_the_description() {
        let root = tempfile::tempdir().unwrap();
        let paths = Paths { dir: root.path().into(), socket: "/R&D/<s>".into() };
        fs::write(environment::file(&paths), "\u{feff}no_proxy = \"a&b\"\r\n# old=1\r\n").unwrap();
        let text = plist(Path::new("/g"), &paths);
        assert!(text.contains("<string>--socket</string><string>/R&amp;D/&lt;s&gt;</string>"));
        assert!(
            text.contains("<dict><key>no_proxy</key><string>a&amp;b</string></dict>"),
            "{text}"
        );
    }
}
