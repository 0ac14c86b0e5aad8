//! The commands of the README and of the first page of the manual work as they are written.

use std::fs;
use std::path::Path;

use fake_nvml::{Gpu, Scenario};

use crate::network::lan::lan;
use crate::support::host::Host;

/// The commands without a machine in their prompt. They need a compiler or a package index, so
/// other tests run them.
const ELSEWHERE: [&str; 12] = [
    // tests/packages/run
    "packaging/build --native",
    "uv tool install dist/gpuvine-*_x86_64.whl",
    "sudo apt install ./dist/gpuvine_*_amd64.deb",
    // testnet/tests/commands.rs
    "cargo run -p testnet -- demo",
    // tests/it/commands/demo.rs
    "gpuvine demo",
    "cd ../sweep",
    "gpuvine run --each lr=0.01,0.1,1,10 python3 train.py --lr {lr}",
    "gpuvine compare train.py",
    // .ci/run
    "cargo test --workspace",
    // tests/e2e/real/test_trainer.py
    "cd examples/finetune",
    "gpuvine run python train.py --steps 8",
    "gpuvine run python train.py --steps 12",
];

pub(crate) fn read(file: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap()
}

/// The commands of a page without their comments, each with the name in its prompt: `beta$ ls`.
pub(crate) fn commands(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let lines = blocks.flat_map(str::lines).filter_map(|line| line.split_once("$ "));
    let typed = lines.filter(|(name, _)| name.chars().all(char::is_alphabetic));
    typed.map(|(name, line)| (name, line.split(" #").next().unwrap().trim())).collect()
}

/// Types a page on a laptop and a server. Returns all that they print.
async fn follow(page: &str) -> Option<String> {
    let lan = lan(2)?;
    let (laptop, server) =
        tokio::join!(Host::boot(&lan, 0, "laptop"), Host::boot(&lan, 1, "server"));
    let _driver =
        server.add_driver("home/ada/.local/state/gpuvine", &Scenario::new([Gpu::numbered(0)]));
    server.run_as("root", "chown -R ada: /home/ada").await;
    server.install("nvidia-smi", "echo \"GPU 0: $GPUVINE_GPUS\"");
    let (mut printed, mut ticket) = (String::new(), String::new());
    let mut folders = [String::from("."), String::from(".")];
    for (name, line) in commands(page) {
        let Some(at) = ["laptop", "server"].iter().position(|it| *it == name) else {
            assert!(ELSEWHERE.contains(&line), "no test runs `{line}`");
            continue;
        };
        let line = line.replace("gpuvine1...", ticket.trim());
        let script = format!("cd {}; {line}; pwd", folders[at]);
        let output = [&laptop, &server][at].run_as("ada", &script).await;
        let (output, folder) = output.trim_end().rsplit_once('\n').unwrap_or(("", &output));
        folders[at] = folder.trim_end().to_owned();
        if line.contains("invite") {
            ticket = output.to_owned();
        }
        printed += &format!("{output}\n");
    }
    Some(printed)
}

#[deadline::test]
async fn the_readme_leads_to_a_job_on_another_machine() {
    let Some(printed) = follow(&read("README.md")).await else { return };
    assert!(printed.contains(&format!("GPU 0: {}\n", Gpu::numbered(0).uuid)), "{printed}");
}

#[deadline::test]
#[ignore = "slow"]
async fn the_first_page_leads_to_the_results_of_a_detached_job() {
    let Some(printed) = follow(&read("docs/start.md")).await else { return };
    assert!(printed.contains("\ntrained on server\n"), "{printed}");
}
