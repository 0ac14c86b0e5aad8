//! `gpuvine start`: the daemon in the background, after a reboot, and as the machine's service.

use std::fs;

use serde_json::Value;

use crate::network::lan::lan;
use crate::support::host::Host;
use crate::support::{code, text};

async fn status(host: &Host, user: &str) -> Value {
    serde_json::from_str(&host.run_as(user, "gpuvine status --json").await).unwrap()
}

#[deadline::test]
async fn a_daemon_is_back_after_a_reboot_with_its_options_and_variables() {
    let Some(lan) = lan(1) else { return };
    let mut alpha = Host::boot(&lan, 0, "alpha").await;
    let none = alpha.try_as("ada", "gpuvine start").await;
    assert!(code(&none) == 2 && text(&none.stderr).contains("gpuvine start --new"), "{none:?}");
    alpha.run_as("ada", "echo '@daily backup' | crontab -").await;
    let start = "https_proxy=http://127.0.0.1:9 gpuvine start --new --gpus sim:2xT4-16G";
    let told = alpha.run_as("ada", start).await;
    assert!(told.starts_with("alpha runs in the background"), "{told}");
    let node = status(&alpha, "ada").await["node"].clone();

    // Only a change restarts it.
    let starts = "grep -c 'following this controller' .local/state/gpuvine/daemon.log";
    let again = alpha.try_as("ada", &format!("CUDA_VISIBLE_DEVICES=0 {start}")).await;
    assert!(text(&again.stderr).contains("your CUDA_VISIBLE_DEVICES is ignored"), "{again:?}");
    assert_eq!(alpha.run_as("ada", starts).await, "1\n");
    alpha.run_as("ada", "gpuvine start --label rack=b").await;
    assert_eq!(alpha.run_as("ada", starts).await, "2\n");

    let wrong = alpha.try_as("ada", "gpuvine start --listen /ip4/10.9.9.9/tcp/1").await;
    assert!(
        text(&wrong.stderr).contains("cannot listen on /ip4/10.9.9.9/tcp/1: Cannot"),
        "{wrong:?}"
    );
    assert_eq!(status(&alpha, "ada").await["node"], node);

    let linked = "cd .local/state/gpuvine; mv config.toml ~/real; chmod 640 ~/real
        ln -s ~/real config.toml; gpuvine start --label row=1 >&2; stat -c %a ~/real; grep -c row ~/real";
    assert_eq!(alpha.run_as("ada", linked).await, "640\n1\n");

    let twice = "gpuvine leave; gpuvine start & gpuvine start; wait; gpuvine leave
        ! grep -qs 'gpuvine.u[p]' /proc/[0-9]*/cmdline";
    alpha.run_as("ada", twice).await;

    alpha.reboot().await;
    let table = alpha.run_as("ada", "crontab -l").await;
    let lines: Vec<&str> = table.lines().collect();
    assert!(lines.len() == 2 && lines[0] == "@daily backup", "{table}");
    alpha.run_as("ada", lines[1].strip_prefix("@reboot ").unwrap()).await;
    assert_eq!(status(&alpha, "ada").await["node"], node);
    // A login has a runtime folder, which cron has not.
    let run = "XDG_RUNTIME_DIR=/run/user/61001 gpuvine run -q --gpus 2 --where 'rack = b' -- \
               printenv https_proxy";
    assert_eq!(alpha.run_as("ada", run).await, "http://127.0.0.1:9\n");
    alpha.run_as("ada", "gpuvine service uninstall --user; gpuvine leave").await;
    assert_eq!(alpha.run_as("ada", "crontab -l").await, "@daily backup\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn the_node_of_a_user_becomes_that_of_the_machine_and_stays_in_its_mesh() {
    let Some(lan) = lan(2) else { return };
    let (alpha, beta) = tokio::join!(Host::boot(&lan, 0, "alpha"), Host::boot(&lan, 1, "beta"));
    let ticket = alpha.run_as("root", "gpuvine start --new --gpus none >&2; gpuvine invite").await;
    let join = format!("gpuvine start --gpus sim:1xT4-16G --join {ticket}");
    assert!(beta.run_as("ada", &join).await.contains("in a mesh of 2 machines"));
    let node = status(&beta, "ada").await["node"].clone();
    beta.run_as("ada", "gpuvine run -q --name before -- echo kept").await;

    let take = "SUDO_USER=ada gpuvine start --from /home/ada/.local/state/gpuvine";
    let busy = "gpuvine run -q -d --name long -- sleep 1000
        until gpuvine jobs | grep -q running; do sleep 0.1; done";
    beta.run_as("ada", busy).await;
    let foreign = beta.try_as("root", &take.replace("=ada", "=bob")).await;
    assert!(text(&foreign.stderr).contains("could get root through it"), "{foreign:?}");
    let refused = beta.try_as("root", take).await;
    assert!(text(&refused.stderr).contains("jobs run on this node (1)"), "{refused:?}");
    beta.run_as("ada", "gpuvine cancel long; gpuvine wait long || true").await;
    let linked = "cd .local/state/gpuvine; mv config.toml ~/real; ln -s ~/real config.toml";
    beta.run_as("ada", linked).await;
    beta.run_as("root", take).await;
    assert!(!beta.path("var/lib/gpuvine/config.toml").is_symlink());
    // As after a run that was interrupted at its end.
    beta.run_as("root", &format!("gpuvine leave; {take}")).await;

    assert_eq!(status(&beta, "root").await["node"], node);
    assert_eq!(beta.run_as("ada", "crontab -l; gpuvine logs before").await, "kept\n");
    assert!(!beta.path("home/ada/.local/state/gpuvine").exists());
    let ran = alpha.run_as("root", "gpuvine run -q -- printenv GPUVINE_NODE").await;
    assert_eq!(ran, "beta\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn what_keeps_a_daemon_from_starting_is_said() {
    let Some(lan) = lan(2) else { return };
    let (alpha, beta) = tokio::join!(Host::boot(&lan, 0, "alpha"), Host::boot(&lan, 1, "beta"));
    let ticket = alpha.run_as("root", "gpuvine start --new --gpus none >&2; gpuvine invite").await;
    let join = format!("gpuvine start --join {ticket}");
    let second = alpha.try_as("ada", &join).await;
    assert!(text(&second.stderr).contains("a daemon for all its users"), "{second:?}");
    let second = alpha.try_as("root", &format!("GPUVINE_DIR=other {join}")).await;
    assert!(text(&second.stderr).contains("another program listens on"), "{second:?}");

    let wrong = beta.try_as("ada", &format!("gpuvine start --gpus many --join {ticket}")).await;
    assert!(code(&wrong) == 2 && text(&wrong.stderr).contains("many"), "{wrong:?}");
    assert!(fs::read_dir(beta.path("home/ada")).unwrap().next().is_none());

    alpha.run_as("root", &format!("gpuvine revoke {ticket}")).await;
    let revoked = beta.try_as("ada", &join).await;
    assert!(code(&revoked) == 1 && text(&revoked.stderr).contains("revoked"), "{revoked:?}");
}

#[deadline::test]
async fn two_nodes_with_one_name_are_told_how_to_rename_one() {
    const NOTE: &str = "2 nodes are called ubuntu (ids ";
    let Some(lan) = lan(2) else { return };
    let (first, second) = tokio::join!(Host::boot(&lan, 0, "alpha"), Host::boot(&lan, 1, "beta"));
    first.run_as("ada", "gpuvine start --new --gpus none --name ubuntu").await;
    let ticket = first.run_as("ada", "gpuvine invite").await;

    let join = format!("gpuvine start --gpus none --name ubuntu --join {ticket}");
    for command in [join.as_str(), "gpuvine nodes"] {
        let told = text(&second.try_as("ada", command).await.stderr);
        assert!(told.contains(NOTE) && told.contains("`gpuvine start --name NAME`"), "{told}");
    }

    let renamed = second.try_as("ada", "gpuvine start --name gpu2 && gpuvine nodes").await;
    assert!(code(&renamed) == 0 && !text(&renamed.stderr).contains("are called"), "{renamed:?}");
    assert!(text(&renamed.stdout).contains("\ngpu2 "), "{renamed:?}");
}

/// A process that is being killed keeps its socket for a moment, and answers nothing.
#[deadline::test]
#[ignore = "slow"]
async fn a_daemon_starts_at_once_after_it_was_killed() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    alpha.run_as("ada", "gpuvine start --new --gpus sim:1xT4-16G").await;

    for _ in 0..30 {
        let daemon = "$(grep -lx gpuvine /proc/[0-9]*/comm 2>/dev/null | cut -d/ -f3)";
        alpha.run_as("ada", &format!("kill -9 {daemon} || true; exec gpuvine start")).await;
    }
}
