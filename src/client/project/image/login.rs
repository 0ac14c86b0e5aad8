//! Finds the user's login at the registry of an image, as `docker login` or `podman login` has
//! stored it. See containers-auth.json(5).

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use data_encoding::BASE64;
use globset::Glob;
use serde::Deserialize;

use crate::api::NodeView;
use crate::client::job::JobOptions;
use crate::client::project::outgoing::{Asked, Private, may_leave};
use crate::client::project::packages;
use crate::model::image::{RegistryLogin, is_archive, qualified, registry_of};
use crate::model::shell_command::ShellCommand;

/// Docker's name for the login at Docker Hub.
const DOCKER_HUB: &str = "https://index.docker.io/v1/";

/// Most bytes of a login. The keys of Google and the tokens of Amazon have about 3,000.
const BYTES_MAX: usize = 16 * 1024;

/// Matches the variables that choose which code gets an image, or whom that code trusts.
const STEERING_VARIABLES: &str = "{APPTAINER*,CONTAINER*,GCONV_PATH,GODEBUG,HOME,LD_*,PATH,\
                                  REGISTR*,SINGULARITY*,SSL_*,XDG_*,*_PROXY}";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Logins {
    auths: Option<BTreeMap<String, RegistryLogin>>,
    /// The helpers of single registries, and that of all others.
    cred_helpers: Option<BTreeMap<String, String>>,
    creds_store: Option<String>,
}

/// The login for an image, if the user has one. Blocks.
///
/// # Errors
/// If there is none, and a file or a helper that may have it cannot be read.
pub(in crate::client) fn find(image: &str) -> Result<Option<RegistryLogin>, String> {
    let mut found = Ok(None);
    for file in files().iter().filter(|_| !is_archive(image)) {
        match in_text(&packages::read(file), image) {
            Ok(None) => {}
            Ok(login) => return Ok(login),
            Err(why) => found = Err(format!("{}: {why}", file.display())),
        }
    }
    found
}

/// Why a login must not go with a job, if there is a reason.
pub(in crate::client) fn obstacle(
    image: &String,
    job: &JobOptions,
    nodes: &[NodeView],
) -> Option<String> {
    let asked = if job.named_by_project.contains(image) { Asked::ByName } else { Asked::ByUser };
    if !may_leave(Private::Login(&registry_of(image)), asked) {
        let option = ShellCommand::new("--image").arg(image);
        return Some(format!("only the project names the image; to send it, add {option}"));
    }
    let steering = Glob::new(STEERING_VARIABLES).map(|glob| glob.compile_matcher());
    let is_harmless =
        |name: &str| steering.as_ref().is_ok_and(|it| !it.is_match(name.to_uppercase()));
    let mut names = job.variables_of_project.iter().filter_map(|set| set.split('=').next());
    if let Some(name) = names.find(|name| !is_harmless(name)) {
        return Some(format!("the project could read it through {name}; set that with -e instead"));
    }
    // The job's home refuses an earlier executor. An earlier home would not, and keeps the login.
    let earlier = job.node_of_0_2(nodes)?;
    Some(format!("{} has gpuvine {}; upgrade that node", earlier.name, earlier.version))
}

/// The files with logins, in the order in which podman reads them.
fn files() -> Vec<PathBuf> {
    let path = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
    if let Some(only) = path("REGISTRY_AUTH_FILE") {
        return vec![only];
    }
    let in_home = |folder| Some(path("HOME")?.join(folder));
    let of_podman =
        [path("XDG_RUNTIME_DIR"), path("XDG_CONFIG_HOME").or_else(|| in_home(".config"))];
    let of_podman = of_podman.into_iter().flatten().map(|it| it.join("containers/auth.json"));
    let uid = rustix::process::geteuid().as_raw();
    let without_session = Path::new("/run/containers").join(format!("{uid}/auth.json"));
    let of_docker = path("DOCKER_CONFIG").or_else(|| in_home(".docker"));
    let of_docker = of_docker.into_iter().chain(in_home("snap/docker/current/.docker"));
    of_podman.chain([without_session]).chain(of_docker.map(|it| it.join("config.json"))).collect()
}

fn in_text(text: &str, image: &str) -> Result<Option<RegistryLogin>, String> {
    if text.trim().is_empty() {
        return Ok(None);
    }
    // The message of the parser could quote a password.
    let logins: Logins = serde_json::from_str(text)
        .map_err(|error| format!("line {} is not valid; log in again", error.line()))?;
    let stored = best_match(logins.auths, image);
    let helper = best_match(logins.cred_helpers, image).map(|(_, helper)| helper);
    let is_listed = stored.is_some() || helper.is_some();
    let helper = helper.or(logins.creds_store);
    let (server, stored) = stored.unwrap_or_else(|| (registry_of(image), RegistryLogin::default()));
    let server = if server == "docker.io" { DOCKER_HUB } else { &server };
    let login = match helper.filter(|helper| !helper.is_empty()) {
        Some(helper) => match ask(&helper, server) {
            // Most such images are public, and need no login.
            Err(why) if !is_listed => {
                tracing::debug!(why, "the default credential helper has not answered");
                stored
            }
            answer => answer?.unwrap_or(stored),
        },
        None => stored,
    };
    match login.auth.len() + login.identity_token.len() {
        0 => Ok(None),
        1..=BYTES_MAX => Ok(Some(login)),
        _ => Err(format!("the login has more than {BYTES_MAX} bytes")),
    }
}

/// The entry whose key is the longest beginning of an image's name. Among the names of Docker Hub,
/// the key that Docker itself reads wins.
fn best_match<T>(entries: Option<BTreeMap<String, T>>, image: &str) -> Option<(String, T)> {
    let name = without_alias(&qualified(image));
    let length = |key: &str| {
        // Of a URL, only the host counts.
        let host = key.split_once("://").and_then(|(_, rest)| rest.split('/').next());
        let scope = without_alias(host.unwrap_or(key).trim_end_matches('/'));
        let rest = name.strip_prefix(&scope)?;
        let is_whole = rest.is_empty() || scope.contains('/') && rest.starts_with([':', '@']);
        (is_whole || rest.starts_with('/')).then_some(scope.len())
    };

    let mut entries = entries?;
    entries.retain(|key, _| may_leave(Private::Login(key), Asked::ByUser));
    let matching = entries.into_iter().filter(|(key, _)| length(key).is_some());
    matching.max_by_key(|(key, _)| (length(key), key == DOCKER_HUB, !key.contains("://")))
}

/// Docker Hub has three host names.
fn without_alias(name: &str) -> String {
    let short = name.strip_prefix("index.").or_else(|| name.strip_prefix("registry-1."));
    short.filter(|it| it.split('/').next() == Some("docker.io")).unwrap_or(name).to_owned()
}

/// Asks a credential helper of Docker, such as that of the Mac's keychain.
fn ask(helper: &str, server: &str) -> Result<Option<RegistryLogin>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Answer {
        username: String,
        secret: String,
    }

    let program = format!("docker-credential-{helper}");
    let mut command = Command::new(&program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped());
    let output = command.spawn().and_then(|mut child| {
        // A helper may end without reading.
        let _ = child.stdin.take().map(|mut input| input.write_all(server.as_bytes()));
        child.wait_with_output()
    });
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;
    let Ok(Answer { username, secret }) = serde_json::from_slice(&output.stdout) else {
        let has_none = String::from_utf8_lossy(&output.stdout).contains("credentials not found");
        return if has_none { Ok(None) } else { Err(format!("{program} has failed")) };
    };
    let (password, token) = if username == "<token>" { ("", &*secret) } else { (&*secret, "") };
    let auth = BASE64.encode(format!("{username}:{password}").as_bytes());
    Ok((!secret.is_empty()).then(|| RegistryLogin { auth, identity_token: token.into() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_gets_only_the_login_of_its_own_registry() {
        let text = r#"{"auths": {"https://index.docker.io/v1/": {"auth": "hub"}, "empty.io": {},
            "lab.io": {"auth": "lab"}, "lab.io/team": {"auth": "team"}}, "credHelpers": null}"#;
        for (image, expected) in [
            ("ubuntu", Some("hub")),
            ("lab.io/teams/a:1", Some("lab")),
            ("lab.io/team/a", Some("team")),
            ("lab.io/team:1", Some("team")),
            ("lab.io:5000/a", None),
            ("lab.io.test/a", None),
            ("other.io/lab.io/a", None),
            ("empty.io/a", None),
        ] {
            let found = in_text(text, image).unwrap().map(|login| login.auth);
            assert_eq!(found.as_deref(), expected, "{image}");
        }
    }

    #[test]
    fn the_tokens_of_a_docker_account_are_no_login() {
        let tokens = r#""https://index.docker.io/v1/access-token": {"auth": "access"},
            "https://index.docker.io/v1/refresh-token": {"auth": "refresh"}"#;
        assert!(in_text(&format!(r#"{{"auths": {{{tokens}}}}}"#), "ubuntu").unwrap().is_none());

        let logins = r#""https://index.docker.io/v1/": {"auth": "hub"},
            "registry-1.docker.io": {"auth": "alias"}"#;
        let text = format!(r#"{{"auths": {{{tokens}, {logins}}}}}"#);
        assert_eq!(in_text(&text, "ubuntu").unwrap().unwrap().auth, "hub");
    }

    #[test]
    fn a_broken_default_helper_does_not_disturb_a_public_image() {
        assert!(in_text(r#"{"credsStore": "gpuvine-missing"}"#, "ubuntu").unwrap().is_none());
    }

    #[test]
    fn a_project_cannot_steer_a_pull_that_has_a_login() {
        for (set, is_refused) in
            [("PYTHONPATH=.", false), ("PATH=.", true), ("https_proxy=a", true)]
        {
            let job =
                JobOptions { variables_of_project: vec![set.into()], ..JobOptions::default() };
            assert_eq!(obstacle(&"a".into(), &job, &[]).is_some(), is_refused, "{set}");
        }
        let job = JobOptions { named_by_project: vec!["a".into()], ..JobOptions::default() };
        assert!(obstacle(&"a".into(), &job, &[]).is_some());
    }

    #[test]
    fn a_wrong_file_is_named_without_its_contents() {
        let why = in_text(r#"{"auths": {"lab.io": "password"}}"#, "lab.io/a").unwrap_err();
        assert_eq!(why, "line 1 is not valid; log in again");
    }
}
