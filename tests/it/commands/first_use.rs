//! What new users type gets them to their first job, or to the right command.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::path::Path;

use crate::commands::brevity::without_daemon;
use crate::support::desk::Desk;
use crate::support::{call, program, skipped, text};

/// The commands that a long help lists.
fn commands_in(help: &str) -> Vec<&str> {
    let lists = help.split("\n\n").filter(|part| !part.starts_with("Example"));
    let rows = lists.flat_map(|list| list.lines().skip(1));
    let names = rows.filter_map(|row| row.strip_prefix("  ")?.split_once("  ").map(|it| it.0));
    names.filter(|name| name.starts_with(char::is_lowercase) && *name != "help").collect()
}

#[deadline::test]
async fn each_short_help_fits_one_screen() {
    let (_, all) = without_daemon("--help").await;
    let commands = commands_in(&all);
    assert!(commands.len() > 50, "{all}");
    for command in commands.into_iter().chain([""]) {
        let (exit, help) = without_daemon(format!("{command} -h").trim()).await;
        let width = help.lines().map(|line| line.chars().count()).max().unwrap();
        assert!(exit == 0 && width <= 80 && help.lines().count() < 24, "{command}:\n{help}");
    }
}

#[deadline::test]
async fn a_mistake_gets_a_true_hint_or_none() {
    for (line, wanted, wrong) in [
        ("run --rm ubuntu", "leave it out", "--preemptible"),
        ("get pods", "`gpuvine jobs`", "pull"),
        ("config", "start --help", "ssh-config"),
        ("docs", "--help", "doctor"),
        ("rnu true", "'run'", "rerun"),
        ("status train", "gpuvine why JOB", "similar"),
        ("jobs -o json", "--json", "similar"),
        ("ls", "`gpuvine jobs`", "similar"),
        ("ssh server", "shell --node NODE", "similar"),
        ("banana", "banana", "similar"),
        ("pip install torch", "requirements.txt", "similar"),
        ("run -m torch.distributed.run", "python -m MODULE", "similar"),
    ] {
        let (exit, told) = without_daemon(line).await;
        assert!(exit != 0 && told.contains(wanted) && !told.contains(wrong), "{line}: {told}");
    }
}

#[deadline::test]
async fn before_any_setup_the_hint_names_a_command_that_works() {
    let home = tempfile::tempdir().unwrap();
    let mut run = tokio::process::Command::new(program().path);
    run.env_clear().env("HOME", home.path()).args(["run", "true"]).current_dir(home.path());
    if Path::new("/var/lib/gpuvine").exists() {
        return skipped("a machine before its setup: this machine has a daemon for all users");
    }
    let told = text(&call(&mut run, b"").await.unwrap().stderr);
    assert!(told.contains("`gpuvine start --new`") && told.contains("gpuvine demo"), "{told}");
}

#[deadline::test]
async fn a_command_in_the_style_of_another_tool_names_our_option() {
    let desk = Desk::new(&[("task.yaml", "run: python train.py\n")]).await;
    for (line, wanted) in [
        ("run 'python train.py'", "sh -c 'python train.py'"),
        ("run pytorch/pytorch:latest python", "--image pytorch/pytorch:latest"),
        ("run -v ./data:/data python", "--data PATH"),
        ("run task.yaml", "name the command and its GPUs"),
        ("run —gpus 1 true", "type --gpus"),
        ("run -w /tmp true", "--chdir"),
        ("logs", "you have no jobs yet"),
        ("logs job/train", "without `job/`"),
        ("shell alpha", "--node alpha"),
        ("show alpha", "alpha is a node"),
        ("run --data s3://b/x true", "rclone sync"),
        ("run --out s3://b/x true", "rclone copy"),
        ("submit -o gs://b/log true", "rclone copy"),
    ] {
        desk.prints(&format!("fails gpuvine {line}"), &[wanted]).await;
    }
    assert_eq!(desk.run("gpuvine jobs --json; ls").await, "[]\nstep.sh\ntask.yaml\n");

    desk.prints("fails gpuvine run alpha hostname", &["use --node alpha"]).await;
    desk.prints("gpuvine run python3 -V --gpus 2 || true", &["goes to your script"]).await;
    desk.run("gpuvine run echo hello").await;
    desk.prints("gpuvine logs", &["your latest job", "hello\n"]).await;
    desk.prints("gpuvine jobs -u ada; gpuvine top nodes", &["echo", "of 4 GPUs"]).await;
    desk.prints("submit -H -J llama true; fails gpuvine logs lama", &["is `llama`"]).await;
    assert!(!desk.run("gpuvine jobs -u admin").await.contains("echo"));
}

#[deadline::test]
async fn a_mesh_without_gpus_names_the_ways_to_a_first_job() {
    let desk = Desk::with_nodes(&[("alpha", "ada", "cpu"), ("laptop", "ada", "none")], &[]).await;
    desk.prints("fails gpuvine run true", &["--gpus 0", "gpuvine demo"]).await;
}

#[deadline::test]
async fn simulated_gpus_are_called_simulated() {
    let desk = Desk::new(&[]).await;
    let first = ["GPU 0 (simulated A100)", "GPU 0: simulated A100"];
    desk.prints("gpuvine run -J a nvidia-smi -L", &first).await;
    for command in ["gpus", "top", "show a"] {
        desk.prints(&format!("gpuvine {command}"), &["simulated"]).await;
    }
    let doctor = "GPUVINE_DIR=$PWD/../new; mkdir ../new
                  echo 'gpus = \"sim:2xA100-80G\"' >../new/config.toml; gpuvine doctor || true";
    desk.prints(doctor, &["2 GPUs, such as simulated A100"]).await;
}

#[deadline::test]
async fn a_forwarding_in_the_background_is_stopped_by_its_job() {
    let desk = Desk::new(&[]).await;
    desk.run("submit -J a sleep 600; until gpuvine why a | grep -q ^running; do :; done").await;
    let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    // If the port is taken meanwhile, `forward` chooses another one.
    let link = desk.run(&format!("gpuvine forward -d a {port} 2>/dev/null")).await;
    let port: u16 = link.trim().strip_prefix("http://localhost:").unwrap().parse().unwrap();
    let mut connection = TcpStream::connect(("127.0.0.1", port)).unwrap();

    desk.prints("gpuvine forward --stop a", &["closed the forwarded ports"]).await;
    assert_eq!(connection.read(&mut [0]).unwrap_or(0), 0);
    desk.prints("fails gpuvine forward --stop a", &["no port of job"]).await;
}
