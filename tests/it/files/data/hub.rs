//! `--data hf://`, with a stand-in for the client of Hugging Face. `tests/e2e/real/test_hub.py` has
//! the real one.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::files::{files_in, project};
use crate::live::mesh::{Mesh, PATIENCE};
use crate::support::{call, code, mesh, on_all_nodes, skipped, text};

/// The files on the Hub. A `+` in a revision stands for a slash.
const HUB: [(&str, &str); 22] = [
    ("models/org/text/main/config.json", "main"),
    ("models/org/text/main/model.safetensors", "weights"),
    ("models/org/text/main/consolidated.safetensors", "twin"),
    ("models/org/text/main/metal/model.bin", "twin"),
    ("models/org/text/main/pytorch_model.bin", "twin"),
    ("models/org/text/main/text.gguf", "twin"),
    ("models/org/text/v1/config.json", "v1"),
    ("models/org/text/refs+pr+1/config.json", "request"),
    ("models/org/text/ada+new/config.json", "branch"),
    ("models/org/gguf/main/README.md", "about"),
    ("models/org/gguf/main/mmproj.gguf", "eyes"),
    ("models/org/gguf/main/q4.gguf", "four"),
    ("models/org/gguf/main/q5[a].gguf", "five"),
    ("models/org/gguf/main/q8/q8-00001-of-00002.gguf", "eig"),
    ("models/org/gguf/main/q8/q8-00002-of-00002.gguf", "ht"),
    ("models/org/giant/main/weights.huge", ""),
    ("models/private/text/main/config.json", "secret"),
    ("datasets/org/rows/main/train.csv", "new"),
    ("datasets/org/rows/main/en/a.csv", "english"),
    ("datasets/org/rows/v1/train.csv", "old"),
    ("datasets/org/text/main/train.csv", "rows"),
    ("datasets/org/empty/main/.gitattributes", ""),
];

/// Prints the files in the job's cache.
const CACHED: &str = "cd $HF_HUB_CACHE/*/snapshots/*/ && find . -type f | LC_ALL=C sort | xargs";

/// A node, and a user with a project who has installed the client with `pip install --user`.
struct User {
    mesh: Mesh,
    home: PathBuf,
    project: PathBuf,
    /// The address at which jobs find the Hub.
    endpoint: String,
    _server: AbortOnDropHandle<()>,
}

/// The commit that the stand-in for the client gives to `main`.
const MAIN_COMMIT: &str = "b28b7af69320201d1cf206ebf28373980add1451";

/// Answers the node's question about a file. The start of the path selects a state of the Hub.
async fn answer_as_hub(listener: TcpListener) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }

        let request = text(&request);
        let answer = match request.split('/').nth(1).unwrap() {
            "down" => continue,
            "newer" => "200 OK\r\nX-Repo-Commit: 1234".to_owned(),
            "private" if !request.contains("Bearer key\r\n") => "401 Unauthorized".to_owned(),
            _ => format!("200 OK\r\nX-Repo-Commit: {MAIN_COMMIT}"),
        };
        stream.write_all(format!("HTTP/1.1 {answer}\r\n\r\n").as_bytes()).await.unwrap();
    }
}

impl User {
    async fn new() -> Option<Self> {
        let pythons = ["/usr/bin/python3", "/usr/local/bin/python3"];
        let Some(python) = pythons.into_iter().find(|it| Path::new(it).exists()) else {
            skipped("a test of hf://: it needs python3 in /usr/local/bin or /usr/bin");
            return None;
        };
        let mesh = mesh(&[("alpha", "none")]).await;
        project(&mesh, "ada/hub", &HUB);
        let home = mesh.root().join("ada");
        // With only this program in PATH, no uv can get the real client.
        fs::create_dir(home.join("bin")).unwrap();
        symlink(python, home.join("bin/python3")).unwrap();
        let mut site = tokio::process::Command::new(python);
        site.args(["-m", "site", "--user-site"]).env_clear().env("HOME", &home);
        let site = PathBuf::from(text(&call(&mut site, b"").await.unwrap().stdout).trim());
        fs::create_dir_all(&site).unwrap();
        fs::write(site.join("huggingface_hub.py"), include_str!("huggingface_hub.py")).unwrap();
        let project = project(&mesh, "ada/project", &[("main.py", "")]);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = AbortOnDropHandle::new(tokio::spawn(answer_as_hub(listener)));
        Some(Self { mesh, home, project, endpoint, _server: server })
    }

    fn command(&self, options: &str, script: &str) -> tokio::process::Command {
        let mut command = self.mesh.nodes[0].gpuvine(&["run", "-G0", "-eno_proxy=127.0.0.1"]);
        command.arg(format!("-eHF_ENDPOINT={}", self.endpoint));
        command.args(options.split_whitespace()).args(["--", "sh", "-c", script]);
        command.env("HOME", &self.home).env("PATH", self.home.join("bin"));
        command.env_remove("HF_HUB_OFFLINE").current_dir(&self.project);
        command
    }

    /// What a job prints, and what its user is told.
    async fn run(&self, options: &str, script: &str) -> (String, String) {
        let output = call(&mut self.command(options, script), b"").await.unwrap();
        assert_eq!(code(&output), 0, "{options}: {}", text(&output.stderr));
        (text(&output.stdout).trim().to_owned(), text(&output.stderr))
    }

    /// Why a job is refused.
    async fn refused(&self, options: &str) -> String {
        let output = call(&mut self.command(options, "true"), b"").await.unwrap();
        assert_eq!(code(&output), 2, "{options}: {}", text(&output.stderr));
        text(&output.stderr)
    }

    fn has_downloaded(&self) -> bool {
        let cache = self.home.join("cache");
        cache.exists() && !files_in(&cache).is_empty()
    }

    fn set_options(&self, options: &str) {
        fs::write(self.project.join("gpuvine.toml"), options).unwrap();
    }
}

#[track_caller]
fn has(told: &str, part: &str) {
    assert!(told.contains(part), "no `{part}` in: {told}");
}

#[deadline::test]
async fn a_job_is_offline_only_if_the_hub_would_not_give_it_the_same_model() {
    if !on_all_nodes("curl") {
        return skipped("a test of hf://: it needs curl in /usr/local/bin or /usr/bin");
    }
    let Some(user) = User::new().await else { return };
    let script = "echo ${HF_HUB_OFFLINE-online}; mkdir $HF_HUB_CACHE/models--other";

    for (options, expected) in [
        ("org/text", "online"),
        ("private/text -eHF_TOKEN=key", "online"),
        ("org/text -eHF_HUB_OFFLINE=1", "1"),
        ("org/text@v1", "1"),
        ("org/text@v1 -eHF_HUB_OFFLINE=0", "0"),
    ] {
        let (printed, _) = user.run(&format!("--data hf://{options}"), script).await;
        assert_eq!(printed, expected, "{options}");
    }

    for (model, state, reason) in [
        ("private/text", "", "the Hub wants an HF_TOKEN with access to this model"),
        ("org/text", "newer", "the Hub has a newer commit"),
        ("org/text", "down", "alpha does not reach the Hub"),
    ] {
        let options = format!("--data hf://{model} -eHF_ENDPOINT={}/{state}", user.endpoint);
        let (printed, messages) = user.run(&options, script).await;
        assert_eq!(printed, "1", "{options}");
        let consequence =
            "so the job loads only what --data names; -e HF_HUB_OFFLINE=0 overrides that";
        has(&messages, &format!("gpuvine: hf://{model}: {reason}, {consequence}\n"));
    }
    user.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_has_one_format_of_a_model() {
    let Some(user) = User::new().await else { return };
    let (printed, told) = user.run("--data hf://org/text", &format!("ls; {CACHED}")).await;
    assert_eq!(printed, "main.py\n./config.json ./model.safetensors");
    has(&told, "hf://org/text: downloading 11 B");
    let mut offline = user.command("--data hf://org/text", CACHED);
    let output = call(offline.env("HF_HUB_OFFLINE", "1"), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "./config.json ./model.safetensors\n", "{output:?}");
    has(&text(&output.stderr), "the Hub does not answer, so your cache is used");
    user.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_gets_the_gguf_files_that_it_names_or_else_all() {
    let Some(user) = User::new().await else { return };
    let told = user.refused("--data hf://org/gguf/q3.gguf").await;
    has(&told, "it has no file `q3.gguf`");
    has(&told, "--data hf://org/gguf/q4.gguf (4 B)");
    has(&told, "--data hf://org/gguf/q8/q8-00001-of-00002.gguf (5 B)");
    assert!(!user.has_downloaded());
    let script = format!("cat org/gguf/q4.gguf; echo; {CACHED}");
    let (printed, told) = user.run("--data hf://org/gguf/q4.gguf", &script).await;
    assert_eq!(printed, "four\n./q4.gguf");
    has(&told, "hf://org/gguf/q4.gguf is org/gguf/ in the job: sent 1 file");
    // The user's cache has q4.gguf by now.
    let (printed, _) = user.run("--data hf://org/gguf/q8/q8-00001-of-00002.gguf", CACHED).await;
    assert_eq!(printed, "./q8/q8-00001-of-00002.gguf ./q8/q8-00002-of-00002.gguf");

    let (printed, told) = user.run("--data hf://org/gguf", &format!("{CACHED} cat")).await;
    assert_eq!(printed, "abouteyesfourfiveeight");
    has(
        &told,
        "has 3 models in GGUF files, and the job gets all; for one, write hf://org/gguf/q4.gguf",
    );
    user.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn addresses_have_the_forms_of_the_hub() {
    let Some(user) = User::new().await else { return };
    for (addresses, files) in [
        ("org/gguf/q5[a].gguf", "five"),
        ("org/gguf/q8/", "eight"),
        ("org/gguf/q4*", "four"),
        ("org/gguf/q4.gguf --data hf://models/org/gguf/mmproj.gguf", "eyesfour"),
        ("org/gguf/q4.gguf,hf://org/gguf", "abouteyesfour"),
        ("org/text@v1/config.json", "v1"),
        ("org/text@refs/pr/1", "request"),
        ("org/text@ada%2Fnew/config.json", "branch"),
        ("org/text@ada/new", "branch"),
        ("org/rows@v1", "old"),
        ("datasets/org/rows/en", "english"),
    ] {
        let (printed, _) =
            user.run(&format!("--data hf://{addresses}"), &format!("{CACHED} cat")).await;
        assert_eq!(printed, files, "{addresses}");
    }
    for (addresses, why) in [
        ("", "write hf://ORG/NAME"),
        ("org/text@", "write hf://ORG/NAME"),
        ("org/text/../gguf", "write hf://ORG/NAME"),
        ("spaces/org/text", "name a model or a data set"),
        ("org/none", "there is no such model or data set"),
        ("org/text@v9", "it has no such revision"),
        ("org/text --data hf://org/text@v1", "a job gets one revision"),
        ("org/rows --data hf://datasets/org/rows", "name it once"),
        ("datasets/org/empty", "there are no files in it"),
    ] {
        has(&user.refused(&format!("--data hf://{addresses}")).await, why);
    }
    user.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_data_set_is_a_folder_where_the_command_starts() {
    let Some(mut user) = User::new().await else { return };
    fs::create_dir(user.project.join(".git")).unwrap();
    user.project = project(&user.mesh, "ada/project/sub", &[("main.py", "")]);
    let script = "cat org/rows/train.csv; echo \" $HF_HUB_OFFLINE $HF_DATASETS_CACHE\"";
    let (new, _) = user.run("--data hf://datasets/org/rows", script).await;
    let (old, _) = user.run("--data hf://datasets/org/rows@v1", script).await;
    let new = new.strip_prefix("new  ~/.cache/huggingface/datasets/").expect(&new);
    let old = old.strip_prefix("old 1 ~/.cache/huggingface/datasets/").expect(&old);
    assert_ne!(new, old, "`load_dataset` would return the rows of the first job");
    project(&user.mesh, "ada/project/sub", &[("org/rows/train.csv", "own")]);
    let both = "--data hf://org/rows --data hf://org/text --data hf://datasets/org/text";
    let (printed, told) = user.run(both, "cat org/*/train.csv").await;
    assert_eq!(printed, "own");
    has(&told, "not in org/rows/, because the project has that path");
    has(&told, "not in org/text/, because a model has the same name");
    user.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn nothing_is_downloaded_to_explain_a_job_or_without_room_or_consent() {
    let Some(user) = User::new().await else { return };
    let told = user.refused("--data hf://org/text --data hf://org/giant").await;
    has(&told, "hf://org/giant: 1.2 EB to download, but ");
    user.set_options("data = 'hf://private/text'");
    has(&user.refused("").await, "a project can name only public repositories");
    user.set_options("data = 'hf://org/text'");
    let (_, told) = user.run("--explain", "true").await;
    has(&told, "hf://org/text: a submission would download 11 B");
    has(&told, "--data=hf://org/text ");
    let told = user.refused("--upload-max 10B").await;
    has(&told, "not downloaded: the project names hf://org/text, which is 11 B");
    has(&told, "if you want that, add --data hf://org/text");
    assert!(!user.has_downloaded());
    // What the user types replaces the revision of the project.
    let typed = "--data hf://org/text@v1";
    assert_eq!(user.run(typed, &format!("{CACHED} cat")).await.0, "v1");
    user.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_user_at_a_terminal_is_asked_before_a_large_download() {
    let Some(user) = User::new().await else { return };
    user.set_options("data = 'hf://org/text'");
    for (answer, downloads) in [("n\n", false), ("y\n", true)] {
        let command = user.command("--upload-max 10B", "true");
        let command = command.as_std();
        let variables = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
        let (mut terminal, device) = pty_process::open().unwrap();
        let run = pty_process::Command::new(command.get_program()).args(command.get_args());
        let run = run.envs(variables).current_dir(&user.project).kill_on_drop(true);
        let mut run = run.spawn(device).unwrap();
        let mut shown = Vec::new();
        while !shown.ends_with(b"which is 11 B; download it? [y/N]") {
            shown.push(timeout(PATIENCE, terminal.read_u8()).await.unwrap().unwrap());
        }
        // The second answer declines to send the project, which is above that limit, too.
        terminal.write_all(format!("{answer}n\n").as_bytes()).await.unwrap();
        timeout(PATIENCE, run.wait()).await.unwrap().unwrap();
        assert_eq!(user.has_downloaded(), downloads);
    }
    user.mesh.stop().await.unwrap();
}
