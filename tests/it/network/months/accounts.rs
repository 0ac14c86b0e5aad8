//! Under which account a job runs, and what it can reach there.

use crate::network::lan::lan;
use crate::support::host::Host;

const NEW: &str = "gpuvine start --new --gpus sim:1xT4-16G";

async fn set(host: &Host, setting: &str) {
    let add = format!("echo '{setting}' >> /var/lib/gpuvine/config.toml; gpuvine start --restart");
    host.run_as("root", &add).await;
}

#[deadline::test]
async fn an_account_must_be_proven_and_open_and_its_session_is_hidden() {
    let Some(lan) = lan(2) else { return };
    let (alpha, laptop) = tokio::join!(Host::boot(&lan, 0, "alpha"), Host::boot(&lan, 1, "laptop"));
    let ticket = alpha.run_as("root", &format!("{NEW} >&2; gpuvine invite")).await;
    let close = "mkdir -p /run/user/61001; sed -i '/^ada:/s,[^:]*$,/sbin/nologin,' /etc/passwd";
    alpha.run_as("root", close).await;
    set(&alpha, "owner_accounts = true").await;
    laptop.run_as("ada", &format!("gpuvine start --join {ticket}")).await;
    let run = "gpuvine run -q -- sh -c 'id -u; ls /run/user || true'";
    for (setting, value) in [("closed_accounts", "true"), ("trust_accounts_of", "[\"*\"]")] {
        let refused = format!(
            "job=$(gpuvine submit true)
            until gpuvine why $job | grep {setting}; do sleep 0.1; done; gpuvine cancel $job"
        );
        laptop.run_as("ada", &refused).await;
        set(&alpha, &format!("{setting} = {value}")).await;
    }
    assert_eq!(laptop.run_as("ada", run).await, "61001\n");
    set(&alpha, "hide_sessions = false").await;
    assert_eq!(laptop.run_as("ada", run).await, "61001\n61001\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn start_says_whose_jobs_run_under_which_account_and_warns_of_wsl() {
    let Some(lan) = lan(1) else { return };
    let desktop = Host::boot(&lan, 0, "desktop").await;
    let told = desktop.run_as("ada", "gpuvine start --new 2>&1").await;
    assert!(told.contains("ada on any machine can run on this machine"), "{told}");
    let open = "WSL_DISTRO_NAME=Ubuntu gpuvine start --allow-users '*' 2>&1";
    let told = desktop.run_as("ada", open).await;
    let guests = "jobs of all members can run on this machine as your account ada, if they name it";
    assert!(told.contains(guests) && told.contains("WSL stops"), "{told}");
}

#[deadline::test]
async fn the_first_group_of_tasks_can_be_set() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    alpha.run_as("root", &format!("echo shared:x:61234: >> /etc/group; {NEW}")).await;
    set(&alpha, "task_group = \"shared\"").await;
    assert_eq!(alpha.run_as("root", "gpuvine run -q -- id -g").await, "61234\n");
}

#[deadline::test]
#[ignore = "slow"]
async fn consent_to_upgrades_of_one_account_does_not_extend_to_root() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    alpha.run_as("ada", &format!("{NEW} --allow-upgrade true")).await;
    let take = "SUDO_USER=ada gpuvine start --from /home/ada/.local/state/gpuvine 2>&1
        cat /var/lib/gpuvine/config.toml";
    let told = alpha.run_as("root", take).await;
    assert!(told.contains("allow_upgrade is off") && told.contains("allow_upgrade = false"));
}

#[deadline::test]
#[ignore = "slow"]
async fn only_the_operator_gives_tasks_the_pipe_of_mps() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    let pipe = "mount -t tmpfs none /tmp; mkdir /tmp/nvidia-mps; touch /tmp/nvidia-mps/control";
    alpha.run_as("root", &format!("{pipe}; {NEW}")).await;
    let look = "gpuvine run -q -- sh -c 'ls /tmp/nvidia-mps; echo $CUDA_VISIBLE_DEVICES'";
    assert_eq!(alpha.run_as("root", look).await, "0\n");
    set(&alpha, "task_user = \"ada\"\nmps = true").await;
    let seen = alpha.run_as("root", look).await;
    assert!(seen.starts_with("control\nGPU-"), "{seen}");
    alpha.run_as("root", "chown ada /tmp/nvidia-mps").await;
    assert_eq!(alpha.run_as("root", look).await, "0\n");
}

/// Without these two capabilities, root is refused in a home directory as it is by NFS.
#[deadline::test]
#[ignore = "slow"]
async fn root_takes_over_a_state_folder_that_only_its_owner_can_read() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    let id = "gpuvine --json status | grep '\"node\"'";
    let before = alpha.run_as("ada", &format!("chmod 700 .; {NEW} >&2; {id}")).await;
    let take = "SUDO_USER=ada setpriv --bounding-set -dac_override,-dac_read_search \
                gpuvine start --from /home/ada/.local/state/gpuvine >&2";
    assert_eq!(alpha.run_as("root", &format!("{take}; {id}")).await, before);
}
