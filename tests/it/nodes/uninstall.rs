//! `gpuvine uninstall` removes all that gpuvine has stored, and nothing else.

use crate::network::lan::lan;
use crate::support::host::Host;
use crate::support::{code, text};

const FILES: &str = "find ~ -iname '*gpuvine*' -prune -o -type l | grep -i 'gpuvine\\|sbatch' || :";

#[deadline::test]
async fn it_names_the_losses_and_then_leaves_only_the_files_of_the_user() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    let set_up = "echo '@daily backup' | crontab -; mkdir -p .ssh project
        printf 'Host a\\n  User b\\n' > .ssh/config
        gpuvine start --new --gpus sim:1xT4-16G; gpuvine ssh-config --install
        gpuvine slurm install --hide-slurm; echo x | gpuvine secret set TOKEN
        cd project; echo 'echo 1 > model' > train.sh; gpuvine run -q --out model sh train.sh
        gpuvine submit -q --name unread echo unseen; gpuvine submit -q --name long sleep 1000
        until gpuvine jobs | grep -q 'long.*running'; do sleep 0.1; done";
    alpha.run_as("ada", set_up).await;

    let busy = alpha.try_as("ada", "gpuvine uninstall --yes").await;
    assert!(code(&busy) == 1 && text(&busy.stderr).contains("1 job runs on this"), "{busy:?}");

    alpha.run_as("ada", "gpuvine cancel --now long; gpuvine wait -q long || :").await;
    let unasked = alpha.try_as("ada", "gpuvine uninstall").await;
    assert_eq!(code(&unasked), 2, "{unasked:?}");
    for part in ["(unread) of ada", "the mesh's key", "your secrets: TOKEN", "add --yes"] {
        assert!(text(&unasked.stderr).contains(part), "{part}: {unasked:?}");
    }

    // An interrupted `uninstall` leaves the node in this state.
    let drained = alpha.run_as("ada", "gpuvine drain; gpuvine start 2>&1; gpuvine undrain").await;
    assert!(drained.contains("takes no jobs: gpuvine undrain"), "{drained}");

    // The daemon would replace a missing socket, so a file takes its place in one step.
    let hidden = "cd .local/state/gpuvine; ln gpuvine.sock other.sock; status=0
        touch plain; mv plain gpuvine.sock
        gpuvine uninstall --yes || status=$?; mv other.sock gpuvine.sock; exit $status";
    let hidden = alpha.try_as("ada", hidden).await;
    assert!(code(&hidden) == 1 && text(&hidden.stderr).contains("a daemon uses"), "{hidden:?}");

    alpha.run_as("ada", "gpuvine status; gpuvine uninstall --yes").await;
    assert_eq!(alpha.run_as("ada", FILES).await, "");
    let left = "crontab -l; cat .ssh/config project/model
        ! grep -qs 'gpuvine.u[p]' /proc/[0-9]*/cmdline";
    assert_eq!(alpha.run_as("ada", left).await, "@daily backup\nHost a\n  User b\n1\n");

    // It can be repeated, and so can the installation.
    alpha.run_as("ada", "gpuvine uninstall --yes; gpuvine start --new --gpus none").await;
}

#[deadline::test]
async fn a_chosen_directory_and_that_of_another_machine_stay() {
    let Some(lan) = lan(1) else { return };
    let alpha = Host::boot(&lan, 0, "alpha").await;
    let chosen = "mkdir data; echo mine > data/notes; echo x | gpuvine secret set TOKEN >&2
        gpuvine --dir data start --new --gpus none >&2
        gpuvine --socket data/gpuvine.sock uninstall --yes 2>&1 | grep -q 'with --dir' || exit 1
        gpuvine --dir data uninstall --yes >&2
        ! grep -qs 'gpuvine.u[p]' /proc/[0-9]*/cmdline
        crontab -l; cat data/notes .config/gpuvine/secrets/TOKEN";
    assert_eq!(alpha.run_as("ada", chosen).await.trim(), "mine\nx");

    let mistyped = alpha.try_as("ada", "gpuvine --dir .config uninstall --yes").await;
    assert!(code(&mistyped) == 2 && !text(&mistyped.stderr).contains("rm -r"), "{mistyped:?}");

    let linked = "mkdir -p disk .local/state; ln -s ~/disk .local/state/gpuvine; gpuvine init >&2
        gpuvine uninstall --yes 2>&1";
    let told = alpha.run_as("ada", linked).await;
    assert!(told.contains("with the node's keys: rm -r ") && told.contains("/disk\n"), "{told}");

    let foreign = "gpuvine init; printf '3f9c\\nbeta\\n' > .local/state/gpuvine/machine";
    alpha.run_as("ada", foreign).await;
    let refused = alpha.try_as("ada", "gpuvine uninstall --yes").await;
    assert!(code(&refused) != 0 && text(&refused.stderr).contains("beta"), "{refused:?}");
    alpha.run_as("ada", "test -e .local/state/gpuvine/mesh.key").await;
}
