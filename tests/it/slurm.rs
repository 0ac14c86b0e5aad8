//! Where `sbatch` runs a script, and as whom. `tests/e2e/slurm` compares the commands with Slurm.

mod steps;

use std::fs;

use crate::files::project;
use crate::network::lan::lan;
use crate::support::host::Host;
use crate::support::lan::Lan;
use crate::support::{call, code, mesh, text};

const SCRIPT: &str = r#"printf '%s\n' '#!/bin/bash' '#SBATCH --gres=gpu:1' \
    'module load cuda 2>/dev/null' 'echo "$(id -un) $(printenv COLOR_OF_$(id -u))"' \
    'cat input >result' >job.sh; echo 41 >input"#;

#[deadline::test]
async fn a_script_runs_in_place_only_where_its_directory_is_seen_and_its_account_is_allowed() {
    let Some(lan) = lan(2) else { return };
    let (laptop, server) =
        tokio::join!(Host::boot(&lan, 0, "laptop"), Host::boot(&lan, 1, "server"));
    server.run_as("root", "gpuvine start --new --gpus sim:1xA100-80G").await;
    let ticket = server.run_as("root", "gpuvine invite --user ada").await;
    let join =
        format!("gpuvine start --gpus none --join {ticket} gpuvine slurm install --hide-slurm");
    laptop.run_as("ada", &format!("{join}; mkdir -m 700 own shared")).await;
    // The server has another directory with the same path, and sees `shared` by this one.
    server.run_as("ada", "mkdir own; echo wrong >own/input").await;
    let shared = laptop.path("home/ada/shared");
    let sbatch = async |folder: &str| {
        let script = format!(
            "cd {folder}; rm -f result out; {SCRIPT}
            COLOR_OF_61001=red ~/.local/bin/sbatch --wait -o out job.sh
            until [ -s out ]; do sleep 0.05; done; cat out result"
        );
        let output = laptop.try_as("ada", &script).await;
        assert_eq!(code(&output), 0, "{output:?}");
        (text(&output.stdout), text(&output.stderr))
    };

    let (printed, told) = sbatch(shared.to_str().unwrap()).await;
    assert!(printed.ends_with("\ngpuvine-ada \n41\n"), "{printed}");
    assert!(told.contains("no node sees") && told.contains("job.sh line 3 may not"), "{told}");

    let allow = "echo 'owner_accounts = true' >> /var/lib/gpuvine/config.toml";
    server.run_as("root", &format!("{allow}; gpuvine start --restart")).await;
    laptop.run_as("ada", "gpuvine run --no-upload true").await;
    let (printed, told) = sbatch(shared.to_str().unwrap()).await;
    assert!(printed.ends_with("\nada red\n41\n") && told.is_empty(), "{printed}{told}");
    let left = fs::read_dir(&shared).unwrap().map(|file| file.unwrap().file_name());
    let mut left: Vec<_> = left.collect();
    left.sort();
    assert_eq!(left, ["input", "job.sh", "out", "result"]);

    let (printed, told) = sbatch("own").await;
    assert!(printed.ends_with("\nada \n41\n") && told.contains("no node sees"), "{printed}{told}");
}

#[deadline::test]
#[ignore = "slow"]
async fn the_links_hide_no_slurm_and_replace_no_file() {
    let Some(lan) = lan(1) else { return };
    let host = Host::boot(&lan, 0, "alpha").await;
    let install = "PATH=/usr/local/bin; gpuvine slurm install";
    host.install("sbatch", "echo real");
    let refused = host.try_as("ada", install).await;
    assert!(text(&refused.stderr).contains("has Slurm's /usr/local/bin/sbatch"), "{refused:?}");
    let refused = host.try_as("root", &format!("{install} --hide-slurm")).await;
    assert!(text(&refused.stderr).contains("exists and is not gpuvine's"), "{refused:?}");
    let twice = format!("{install} --hide-slurm; {install} --hide-slurm; .local/bin/squeue -V");
    assert!(host.run_as("ada", &twice).await.ends_with("slurm 22.05.8\n"));
    let left = host.run_as("ada", "gpuvine slurm uninstall >/dev/null; ls .local/bin; sbatch");
    assert_eq!(left.await, "real\n");
}

/// A server whose daemon is root's, and a machine of ada with these GPUs.
async fn office(lan: &Lan, gpus: &str) -> (Host, Host) {
    let (desk, server) = tokio::join!(Host::boot(lan, 0, "desk"), Host::boot(lan, 1, "server"));
    server.run_as("root", "gpuvine start --new --gpus sim:2xA100-80G").await;
    let ticket = server.run_as("root", "gpuvine invite --user ada").await;
    desk.run_as("root", "gpuvine slurm install --hide-slurm").await;
    desk.run_as("ada", &format!("mkdir work; gpuvine start --gpus {gpus} --join {ticket}")).await;
    desk.run_as("ada", "gpuvine run --node server true").await;
    (desk, server)
}

/// Returns what the job of this command line has printed, and what `sbatch` has said.
async fn finish(host: &Host, sbatch: &str) -> (String, String) {
    let script = format!(
        "cd work; rm -f out; {sbatch} -Q --wait -o out; \
                          until [ -s out ]; do sleep 0.05; done; cat out"
    );
    let output = host.try_as("ada", &script).await;
    assert_eq!(code(&output), 0, "{output:?}");
    (text(&output.stdout), text(&output.stderr))
}

#[deadline::test]
#[ignore = "slow"]
async fn a_busy_workstation_sends_a_copy_or_says_why_the_job_waits() {
    let Some(lan) = lan(2) else { return };
    let (desk, _server) = office(&lan, "sim:1xA100-80G").await;
    let sbatch = "sbatch --gres=gpu:1 --wrap hostname";
    let (printed, told) = finish(&desk, sbatch).await;
    assert!(printed == "desk\n" && told.contains("only this machine sees"), "{printed}{told}");
    let occupy = "gpuvine submit -J busy --node desk sleep 1000; gpuvine exec busy true";
    desk.run_as("ada", occupy).await;
    let (printed, told) = finish(&desk, sbatch).await;
    assert!(printed == "server\n" && told.contains("it is busy"), "{printed}{told}");
    let waiting = desk.try_as("ada", &format!("cd work; VIRTUAL_ENV=/env {sbatch}")).await;
    assert!(text(&waiting.stderr).contains("waits beside a free node"), "{waiting:?}");
}

#[deadline::test]
#[ignore = "slow"]
async fn a_desktop_submits_with_a_copy_and_in_the_folder_of_a_group() {
    let Some(lan) = lan(2) else { return };
    let (desk, server) = office(&lan, "auto").await;
    let sbatch = "sbatch --gres=gpu:1 --wrap 'set -e; . ~/.bashrc; hostname'";
    assert_eq!(finish(&desk, sbatch).await.0, "server\n");

    let prepare = "echo lab:x:61005:ada >>/etc/group; install -d -m 2770 -g lab /home/lab
        ln -s /home/lab /home/ada/work; gpuvine slurm install --hide-slurm
        echo 'owner_accounts = true' >>/var/lib/gpuvine/config.toml; gpuvine start --restart
        usermod -aG gpuvine ada";
    server.run_as("root", prepare).await;
    let in_place = finish(&server, "sbatch --gres=gpu:1 --wrap 'id -un'").await;
    assert_eq!(in_place, ("ada\n".into(), String::new()));
}

#[deadline::test]
#[ignore = "slow"]
async fn sacct_has_the_memory_of_the_script_and_of_each_step() {
    let Some(lan) = lan(2) else { return };
    let (desk, _server) = office(&lan, "auto").await;
    let take = "dd if=/dev/zero of=/dev/null count=1";
    finish(&desk, &format!("sbatch --wrap 'srun {take} bs=200M; {take} bs=400M'")).await;
    let listed = desk.run_as("ada", "sacct -nP --name wrap -o MaxRSS --noconvert").await;
    let bytes = listed.split_whitespace().map(|bytes| bytes.parse::<u64>().unwrap());
    assert_eq!(bytes.map(|bytes| (bytes >> 20) / 100).collect::<Vec<_>>(), [4, 2], "{listed}");
}

#[deadline::test]
async fn a_script_with_packages_for_gpus_is_told_that_it_gets_no_gpu() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    for (line, option, packages, warns) in [
        ("#SBATCH --time=10", "--name=a", "numpy\ntorch==2.8.0", true),
        ("#SBATCH --time=10", "--name=a", "jax[cuda12]", true),
        ("#SBATCH --time=10", "--name=a", "# no torch\nnumpy", false),
        ("#SBATCH --time=10", "--name=a", "torch==2.8.0+cpu", false),
        ("#SBATCH --time=10", "--gpus=1", "torch", false),
        ("#SBATCH --gpus=0", "--name=a", "torch", false),
        ("#SBATCH --gres=gpu:1", "--name=a", "torch", false),
        ("", "--name=a", "torch", false),
    ] {
        let script = format!("#!/bin/sh\n{line}\npython train.py\n");
        let files = [("job.sh", &*script), ("train.py", ""), ("requirements.txt", packages)];
        let root = project(&mesh, "project", &files);

        let mut run = mesh.nodes[0].gpuvine(&["run", "--explain", option, "./job.sh"]);
        let output = call(run.current_dir(root), b"").await.unwrap();

        let warning = "gets no GPU because it has #SBATCH lines, but requirements.txt has ";
        assert_eq!(code(&output), 0, "{output:?}");
        assert_eq!(text(&output.stderr).contains(warning), warns, "{line} {packages}: {output:?}");
    }
    mesh.stop().await.unwrap();
}
