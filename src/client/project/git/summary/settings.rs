//! The `config` file of a summary. It takes only the user's settings that are named here, because
//! others may hold credentials or name programs.

use std::collections::BTreeMap;

use super::Git;
use crate::client::project::git::GitError;

/// Settings that change git's answers, without their subsections.
const COPIED: [&str; 11] = [
    "branch.merge",
    "branch.remote",
    "core.autocrlf",
    "core.eol",
    "core.filemode",
    "core.quotepath",
    "extensions.objectformat",
    "remote.fetch",
    "status.showuntrackedfiles",
    "user.email",
    "user.name",
];

pub(super) async fn read(git: &Git<'_>, head: Option<&str>) -> Result<String, GitError> {
    let short = async {
        let Some(head) = head else { return Ok(String::new()) };
        git.text(&["rev-parse", "--short", head]).await
    };
    let (all, remotes, short) = tokio::try_join!(
        git.text(&["config", "--list", "-z"]),
        git.text(&["remote", "-v"]),
        short
    )?;
    let mut sections: BTreeMap<String, String> = BTreeMap::new();
    let mut set = |key: &str, value: &str| {
        let Some((section, name)) = key.rsplit_once('.') else { return };
        let section = match section.split_once('.') {
            Some((section, subsection)) => format!("{section} {}", quoted(subsection)),
            None => section.to_owned(),
        };
        let is_plain =
            value.chars().all(|it| it.is_ascii_alphanumeric() || "+*/:@._-".contains(it));
        let value = if is_plain { value.to_owned() } else { quoted(value) };
        sections.entry(section).or_default().push_str(&format!("\t{name} = {value}\n"));
    };
    let has_format = all.split('\0').any(|it| it.starts_with("extensions.objectformat\n"));
    set("core.repositoryformatversion", if has_format { "1" } else { "0" });
    set("core.bare", "false");
    if !short.is_empty() {
        // The length of short names depends on how many objects there are.
        set("core.abbrev", &short.len().to_string());
    }
    // The copies of a job have only the times and the sizes of the user's files.
    set("core.checkstat", "minimal");
    set("core.trustctime", "false");
    // Refreshing would read the contents that are left out, and so would collecting garbage.
    set("diff.autorefreshindex", "false");
    set("gc.auto", "0");
    // `git remote` has applied the user's `insteadOf`, which the job does not have.
    for (name, rest) in remotes.lines().filter_map(|line| line.split_once('\t')) {
        if let Some(url) = rest.rsplit_once(" (fetch)").and_then(|(url, _)| public_url(url)) {
            set(&format!("remote.{name}.url"), &url);
        }
    }
    for setting in all.split('\0') {
        let (key, value) = setting.split_once('\n').unwrap_or((setting, "true"));
        let (Some((section, _)), Some((_, name))) = (key.split_once('.'), key.rsplit_once('.'))
        else {
            continue;
        };
        // The remote of a branch may be a URL.
        let value = if name == "remote" { public_url(value) } else { Some(value.to_owned()) };
        if let Some(value) =
            value.filter(|_| COPIED.contains(&format!("{section}.{name}").as_str()))
        {
            set(key, &value);
        }
    }
    let sections = sections.iter().map(|(section, lines)| format!("[{section}]\n{lines}"));
    Ok(sections.collect())
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

/// A URL without passwords and tokens. `None` if it names a helper program, as `ext::` does.
fn public_url(url: &str) -> Option<String> {
    if url.split(['/', '[']).next().is_some_and(|start| start.contains("::")) {
        return None;
    }
    let Some((scheme, rest)) = url.split_once("://") else { return Some(url.to_owned()) };
    let host_end = rest.find('/').unwrap_or(rest.len());
    // With HTTP, the user's name may be a token, and a password may have a slash by mistake.
    let (user, place) = match scheme.contains("ssh") || scheme == "file" {
        true => match rest[..host_end].rfind('@') {
            Some(at) => (rest[..at].split(':').next(), &rest[at + 1..]),
            None => (None, rest),
        },
        false if rest[..host_end].contains([':', '@']) => (None, rest.rsplit('@').next()?),
        false => (None, rest),
    };
    let user = user.map(|user| format!("{user}@")).unwrap_or_default();
    Some(format!("{scheme}://{user}{}", place.split(['?', '#']).next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_loses_its_credentials_and_nothing_else() {
        for url in ["git@a.test:b/c.git", "ssh://git@[::1]:22/c", "https://a.test/@b/c", "../c"] {
            assert_eq!(public_url(url).as_deref(), Some(url));
        }
        for secret in ["token@", "ada:p@ss@", "ada:p/ss@"] {
            let url = public_url(&format!("https://{secret}a.test:8/c?token=x"));
            assert_eq!(url.as_deref(), Some("https://a.test:8/c"));
        }
        assert_eq!(public_url("ssh://ada:pass@a.test/c").as_deref(), Some("ssh://ada@a.test/c"));
        assert_eq!(public_url("ext::sh -c x"), None);
    }
}
