//! Starts `curl` for addresses that users have named. It knows the proxies and certificates of the
//! machine, and it runs as an account of tasks, so that it reaches no more than they do.

mod answer;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;

use tokio::process::Command;

pub(crate) use self::answer::Answer;
use crate::runtime::Account;
use crate::runtime::environment::{PATH, network};

/// curl reads the address from its input: that may contain a key, and others can see the arguments.
/// Only the verbose output has the headers in all versions of curl, and at once.
const OPTIONS: [&str; 11] = [
    // Ignores `.curlrc`, but only as the first option. Tasks may be able to write that file, and
    // curl runs outside of their sandbox, where it can read the keys of the node.
    "-q",
    "--config",
    "-",
    "--globoff",
    "--silent",
    "--show-error",
    "--verbose",
    "--proto",
    "=http,https",
    "--connect-timeout",
    "20",
];

/// A curl that reads [`setting`]s from its input, and prints the [`Answer`] to its standard error.
/// Without an account it runs as the daemon's user.
pub(crate) fn command(account: Option<&Account>) -> Command {
    let mut curl = Command::new("curl");
    // The daemon's own search path may have folders that tasks can write.
    curl.env_clear().env("PATH", PATH);
    for (name, value) in network::inherited(&[]) {
        curl.env(OsStr::from_bytes(&name), OsStr::from_bytes(&value));
    }
    if let Some(account) = account {
        curl.uid(account.uid).gid(account.gid);
    }
    curl.args(OPTIONS).current_dir("/").kill_on_drop(true);
    curl.stdin(Stdio::piped()).stderr(Stdio::piped());
    curl
}

/// One line for the input of curl. The value cannot begin another one.
pub(crate) fn setting(name: &str, value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"");
    format!("{name} = \"{}\"\n", value.replace('\n', "\\n").replace('\r', "\\r"))
}

/// Why curl has failed, if this is its last line, which begins like `curl: (22) `.
pub(crate) fn error_in(line: &str) -> Option<&str> {
    Some(line.strip_prefix("curl: (")?.split_once(") ")?.1.trim())
}
