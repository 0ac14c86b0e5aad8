//! Jobs over several nodes.

mod networks;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, Program, View};
use gpuvine::api::JobStatus;
use test_support::port;

use crate::support::{Fifo, all_free, code, gpuvine, mesh, program, skipped, text};

/// Runs a script on two nodes with two GPUs each.
async fn run(node: &Node, options: &[&str], script: &str) -> std::process::Output {
    let line = ["run", "-N", "2", "--gpus", "2"];
    gpuvine(node, &[&line, options, &["--", "sh", "-c", script]].concat(), b"").await
}

#[deadline::test]
async fn two_nodes_start_together_and_know_each_other() {
    let nodes = [("alpha", "sim:2xA100-80G"), ("beta", "sim:2xA100-80G"), ("gamma", "none")];
    let mesh = mesh(&nodes).await;
    let gamma = &mesh.nodes[2];
    let names = "MASTER_ADDR MASTER_PORT NNODES PET_NPROC_PER_NODE SLURM_JOB_ID GPUVINE_JOB_ID";
    let script = format!(
        "for name in {names}; do eval echo $name=\\$$name; done; \
         echo node=$NODE_RANK/$PET_NODE_RANK/$SLURM_PROCID/$GPUVINE_NODE; cat $GPUVINE_HOSTFILE"
    );
    let output = run(gamma, &["--label"], &script).await;
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(code(&output), 0, "{err}{out}");
    let mut ranks = [BTreeMap::new(), BTreeMap::new()];
    for line in out.lines() {
        let (rank, line) = line.split_once(": ").unwrap();
        let (name, value) = line.split_once('=').unwrap();
        ranks[rank.parse::<usize>().unwrap()].insert(name.to_owned(), value.to_owned());
    }
    let nodes = ranks.each_mut().map(|it| it.remove("node").unwrap());
    assert!(nodes[0].starts_with("0/0/0/") && nodes[1].starts_with("1/1/1/"), "{nodes:?}");
    let mut names = nodes.each_ref().map(|line| line.rsplit_once('/').unwrap().1);
    names.sort_unstable();
    assert_eq!(names, ["alpha", "beta"]);
    assert_eq!(ranks[0], ranks[1]);
    assert_eq!(ranks[0]["NNODES"], "2");
    assert_eq!(ranks[0]["127.0.0.1 slots"], "2");
    gamma.until("all GPUs are free", all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Before the fix, the first node named 127.0.0.1, where the other one did not find it. Neither had
/// `gpuvine`, nor knew the names that it prints.
#[deadline::test]
async fn all_nodes_reach_the_first_one_by_its_address_and_by_its_name() {
    let mut mesh = Mesh::empty().unwrap();
    for (name, address) in [("alpha", "127.0.0.2"), ("beta", "127.0.0.3")] {
        let listen = port::listen(address, 0);
        let options = ["--listen", &listen, "--no-mdns", "--gpus", "sim:2xA100-80G"];
        mesh.join(Node::anywhere(&program(), mesh.root(), name, &options)).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let alpha = &mesh.nodes[0];
    let script = "first=$(gpuvine hostnames | head -n1)
        echo $MASTER_ADDR $first $(getent hosts $first | cut -d' ' -f1)";
    let output = run(alpha, &[], script).await;
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    let lines: Vec<&str> = out.lines().collect();
    assert!(lines.len() == 2 && lines[0] == lines[1], "{out}{err}");
    let words: Vec<&str> = lines[0].split(' ').collect();
    let address = if words[1] == "alpha" { "127.0.0.2" } else { "127.0.0.3" };
    assert_eq!(words[0], address);
    match alpha.output(&["status"]).await.unwrap().contains("not isolated") {
        true => skipped("the names of the nodes: tasks are not isolated"),
        false => assert_eq!(words[2..], [address]),
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn each_gpu_gets_a_process() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G"), ("beta", "sim:2xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let options = ["--name", "train", "--ntasks-per-node", "gpu"];
    let output = run(alpha, &options, "echo $RANK/$WORLD_SIZE/$LOCAL_RANK").await;
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    let mut lines: Vec<&str> = out.lines().collect();
    lines.sort();
    assert_eq!(lines, ["0/4/0", "1/4/1", "2/4/0", "3/4/1"], "{err}");
    let names = text(&gpuvine(alpha, &["hostnames", "train"], b"").await.stdout);
    let mut names: Vec<&str> = names.lines().collect();
    names.sort();
    assert_eq!(names, ["alpha", "beta"]);
    // The path of a Unix socket is limited.
    let script = "[ ${#RAY_TMPDIR} -lt 40 ] && cd $RAY_TMPDIR/ && [ $(pwd -P) = $TMPDIR ]";
    assert_eq!(code(&gpuvine(alpha, &["run", "--", "sh", "-c", script], b"").await), 0);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_first_failure_ends_all_and_is_named() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G"), ("beta", "sim:2xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let fails = |rank: u32| format!("[ $NODE_RANK = {rank} ] && exit 3; exec sleep 1000");
    for rank in [0, 1] {
        let output = run(alpha, &["--name", "train"], &fails(rank)).await;
        assert_eq!(code(&output), 3, "{}", text(&output.stderr));
        alpha.until("all GPUs are free", all_free).await.unwrap();
        let shown = text(&gpuvine(alpha, &["show", "train"], b"").await.stdout);
        assert!(shown.contains(&format!("node {rank} (")), "{shown}");
        assert!(shown.contains("exit code 3"), "{shown}");
    }
    // The other one ends when it wants.
    let goes_on = "[ $NODE_RANK = 0 ] && exit 4; sleep 1; echo done; exit 5";
    let output = run(alpha, &["--keep-going"], goes_on).await;
    assert_eq!((code(&output), text(&output.stdout).as_str()), (4, "done\n"));

    let line = ["run", "-N", "3", "--gpus", "2", "--", "true"];
    let told = text(&gpuvine(alpha, &line, b"").await.stderr);
    assert!(told.contains("this job needs 3 nodes, but only 2 have 2 GPUs"), "{told}");
    let line = ["run", "-N", "2", "--array", "0-3", "--", "true"];
    let told = text(&gpuvine(alpha, &line, b"").await.stderr);
    assert!(told.contains("a job over several nodes cannot be an array"), "{told}");
    assert!(told.contains("submit one job for each index"), "{told}");
    mesh.stop().await.unwrap();
}

/// Each wants all GPUs of both nodes.
#[deadline::test]
#[ignore = "slow"]
async fn jobs_that_want_the_same_nodes_run_one_after_the_other() {
    let mesh = mesh(&[("alpha", "sim:2xA100-80G"), ("beta", "sim:2xA100-80G")]).await;
    let taken = mesh.root().join("taken");
    let taken = taken.to_str().unwrap();
    let script = format!("mkdir {taken}.$NODE_RANK || exit 9; sleep 0.2; rmdir {taken}.$NODE_RANK");
    let runs = (0..8).map(|number| run(&mesh.nodes[number % 2], &[], &script));
    for output in futures::future::join_all(runs).await {
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_detached_job_waits_runs_and_keeps_the_output_of_each_rank() {
    let nodes = [("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G"), ("gamma", "none")];
    let mesh = mesh(&nodes).await;
    let (alpha, gamma) = (&mesh.nodes[0], &mesh.nodes[2]);
    let busy = gpuvine(gamma, &["run", "-d", "--", "sleep", "1000"], b"").await;
    let script = "echo rank $NODE_RANK; exit $NODE_RANK";
    let line = ["run", "-d", "-N", "2", "--name", "train", "--", "sh", "-c", script];
    assert_eq!(code(&gpuvine(gamma, &line, b"").await), 0);
    let waits = |view: &View| {
        let job = view.jobs.iter().find(|job| job.name == "train")?;
        let why = job.reason.clone()?;
        why.contains("1 of 2 nodes with 1 GPU is free").then_some(())
    };
    gamma.until("the job waits for the second node", waits).await.unwrap();
    let why = text(&gpuvine(gamma, &["why", "train"], b"").await.stdout);
    assert!(why.starts_with("waits for 2 nodes with 1 GPU each:"), "{why}");
    let listed = text(&gpuvine(gamma, &["jobs"], b"").await.stdout);
    assert!(listed.contains("2x1"), "{listed}");
    gpuvine(gamma, &["cancel", text(&busy.stdout).trim()], b"").await;

    assert_eq!(code(&gpuvine(gamma, &["wait", "train"], b"").await), 1);
    let logs = async |line: &[&str]| {
        let output = gpuvine(gamma, &[&["logs"], line].concat(), b"").await;
        let mut lines: Vec<String> = text(&output.stdout).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(logs(&["train"]).await, ["rank 0", "rank 1"]);
    assert_eq!(logs(&["--label", "train"]).await, ["0: rank 0", "1: rank 1"]);
    assert_eq!(logs(&["--node-rank", "1", "train"]).await, ["rank 1"]);
    assert_eq!(logs(&["train.0"]).await, ["rank 0"]);
    let told = text(&gpuvine(gamma, &["logs", "train.7"], b"").await.stderr);
    assert!(told.contains("has no node 7: its nodes are 0 ("), "{told}");
    // Both nodes are free again.
    assert_eq!(code(&run_small(alpha).await), 0);
    mesh.stop().await.unwrap();
}

/// The first task that ends has the others stopped again, often while they end. Before the fix,
/// their nodes then closed the stream, and seemed not to answer.
#[deadline::test]
#[ignore = "slow"]
async fn a_cancelled_job_does_not_take_its_nodes_for_dead() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    for _ in 0..10 {
        let submit = ["submit", "-q", "-N", "2", "--", "sleep", "1000"];
        let job = alpha.output(&submit).await.unwrap();
        let runs = |view: &View| (view.jobs.last()?.state == JobStatus::Running).then_some(());
        alpha.until("the job runs", runs).await.unwrap();
        let told = text(&gpuvine(alpha, &["cancel", job.trim()], b"").await.stdout);
        assert!(!told.contains("answer"), "{told}");
        let ended = |view: &View| {
            let job = view.jobs.last()?;
            let reason = job.reason.as_deref().unwrap_or_default();
            assert!(!reason.contains("answer"), "{reason}");
            job.state.is_ended().then_some(())
        };
        alpha.until("the job has ended", ended).await.unwrap();
        let shown = text(&gpuvine(alpha, &["show", job.trim()], b"").await.stdout);
        assert_eq!(shown.matches(": cancelled, exit code 143").count(), 2, "{shown}");
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, a home whose user did not read the output heard nothing of the tasks either.
/// They ended themselves after five minutes without an answer.
#[deadline::test]
#[ignore = "slow"]
async fn tasks_reach_their_home_while_nobody_reads_their_output() {
    let mesh = mesh(&[("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")]).await;
    let alpha = &mesh.nodes[0];
    let script = "head -c 9000000 /dev/zero | tr '\\0' $NODE_RANK; echo";
    let mut run = alpha.gpuvine(&["run", "-q", "-N", "2", "--", "sh", "-c", script]);
    let run = run.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let has_ended = |view: &View| view.jobs.first()?.state.is_ended().then_some(());
    alpha.until("the job has ended", has_ended).await.unwrap();
    let output = run.wait_with_output().await.unwrap();
    assert_eq!((code(&output), output.stdout.len()), (0, 18_000_002));
    mesh.stop().await.unwrap();
}

/// Before the fix, the others had begun when one node found out that it lacks the directory.
#[deadline::test]
#[ignore = "slow"]
async fn no_task_starts_if_a_node_lacks_its_directory() {
    if !rustix::process::geteuid().is_root() {
        skipped("a test with different file systems on two nodes: only root can mount them");
        return;
    }
    let mut mesh = Mesh::empty().unwrap();
    let scratch = mesh.root().join("scratch");
    let work = scratch.join("work");
    std::fs::create_dir_all(&work).unwrap();
    let Program { path, prefix } = program();
    let hide = "mount -t tmpfs none \"$0\" && exec \"$@\"";
    let shell = ["--mount", "sh", "-c", hide].map(Into::into).into_iter();
    let prefix = shell.chain([scratch.into(), path.into()]).chain(prefix).collect();
    let without = Program { path: "unshare".into(), prefix };
    mesh.add(&program(), "alpha", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    mesh.add(&without, "beta", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    mesh.settle().await.unwrap();
    let directory = work.to_str().unwrap();
    let line = ["run", "-N", "2", "-D", directory, "--", "touch", "begun"];
    let output = gpuvine(&mesh.nodes[0], &line, b"").await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 1, "{told}");
    assert!(told.contains("does not exist on beta") && !told.contains("missing"), "{told}");
    assert!(!work.join("begun").exists(), "{told}");
    mesh.stop().await.unwrap();
}

async fn run_small(node: &Node) -> std::process::Output {
    gpuvine(node, &["run", "-q", "-N", "2", "--", "true"], b"").await
}

/// As labs have them for Slurm.
const SCRIPT: &str = r#"#!/bin/bash
#SBATCH --nodes=2 --ntasks-per-node=2 --gpus-per-node=2
export MASTER_ADDR=$(scontrol show hostnames $SLURM_JOB_NODELIST | head -1)
echo body $SLURM_NODEID
srun sh -c 'echo $RANK/$WORLD_SIZE/$LOCAL_RANK/$SLURM_NNODES $GPUVINE_NODE $MASTER_ADDR'
srun sh -c '[ $RANK = 3 ] && exit 5; exec sleep 1000'
echo failed $?
srun --ntasks-per-node=1 --gpus=2 sh -c 'echo alone $SLURM_NODEID' > printed
sort printed
exit $1"#;

#[deadline::test]
#[ignore = "slow"]
async fn a_script_of_slurm_runs_once_and_starts_processes_on_all_nodes() {
    let nodes = [("alpha", "sim:2xA100-80G"), ("beta", "sim:2xA100-80G")];
    let mesh = Mesh::start(&program(), &nodes).await.unwrap();
    std::fs::set_permissions(mesh.root(), Permissions::from_mode(0o755)).unwrap();
    let alpha = &mesh.nodes[0];
    let script = mesh.root().join("job.sh");
    std::fs::write(&script, SCRIPT).unwrap();
    let script = script.to_str().unwrap();
    for expected in [0, 3] {
        let output = gpuvine(alpha, &["run", script, &expected.to_string()], b"").await;
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        assert_eq!(code(&output), expected, "{err}{out}");
        let mut lines: Vec<&str> = out.lines().collect();
        lines.sort();
        let others = ["alone 0", "alone 1", "body 0", "failed 5"];
        assert_eq!(lines[4..], others, "{err}{out}");
        let nodes = [0, 1].map(|node| lines[2 * node].split(' ').nth(1).unwrap());
        assert_ne!(nodes[0], nodes[1]);
        let process =
            |rank: usize| format!("{rank}/4/{}/2 {} 127.0.0.1", rank % 2, nodes[rank / 2]);
        assert_eq!(lines[..4], [0, 1, 2, 3].map(process));
        alpha.until("all GPUs are free", all_free).await.unwrap();
    }
    // All processes get the signal, once, and can save their work.
    let begun = Fifo::new(mesh.root().join("begun"));
    std::fs::set_permissions(&begun.path, Permissions::from_mode(0o666)).unwrap();
    let script = format!(
        "trap 'echo saved $RANK' TERM; [ $RANK = 0 ] || echo > {}; sleep 1000 & wait; wait",
        begun.path.display()
    );
    let line = ["run", "-d", "-N", "2", "--name", "saves", "--", "srun", "sh", "-c", &script];
    assert_eq!(code(&gpuvine(alpha, &line, b"").await), 0);
    begun.written().await;
    assert_eq!(code(&gpuvine(alpha, &["cancel", "saves"], b"").await), 0);
    gpuvine(alpha, &["wait", "saves"], b"").await;
    let saved = text(&gpuvine(alpha, &["logs", "saves"], b"").await.stdout);
    let mut saved: Vec<&str> = saved.lines().collect();
    saved.sort();
    assert_eq!(saved, ["saved 0", "saved 1"]);
    mesh.stop().await.unwrap();
}

/// Stands in for `mpirun PROGRAM`: starts the program here and, with the agent that it was given,
/// on the other node.
const MPIRUN: &str = r#"#!/bin/sh
other=$(sed -n '2s/ .*//p' "$OMPI_MCA_orte_default_hostfile")
$OMPI_MCA_plm_rsh_agent "$other" "$@" --daemonize && exec "$@""#;

const HELLO: &str = r#"#!/bin/sh
echo "$NODE_RANK, ${GPUVINE_JOB_KEY-no key}"
exit "$1""#;

#[deadline::test]
#[ignore = "slow"]
async fn mpirun_starts_programs_on_all_nodes() {
    let mut mesh = Mesh::empty().unwrap();
    for (name, address) in [("alpha", "127.0.0.2"), ("beta", "127.0.0.3")] {
        let listen = port::listen(address, 0);
        let options = ["--no-mdns", "--gpus", "none", "--listen", &listen];
        mesh.join(Node::anywhere(&program(), mesh.root(), name, &options)).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let [mpirun, hello] = [("mpirun", MPIRUN), ("hello", HELLO)].map(|(name, script)| {
        let path = mesh.root().join(name);
        std::fs::write(&path, script).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        path.to_str().unwrap().to_owned()
    });
    for expected in [0, 3] {
        let script = format!("exec {mpirun} {hello} {expected}");
        let direct = [mpirun.as_str(), &hello, &expected.to_string()];
        let line = if expected == 0 { &direct[..] } else { &["sh", "-c", &script] };
        let line = [&["run", "-N", "2", "-G0", "--"], line].concat();
        let output = gpuvine(&mesh.nodes[0], &line, b"").await;
        assert_eq!(code(&output), expected, "{}", text(&output.stderr));
        let out = text(&output.stdout);
        let mut lines: Vec<&str> = out.lines().collect();
        lines.sort();
        // If the program fails on one node, it may not get so far on the other.
        assert!(expected != 0 || lines == ["0, no key", "1, no key"], "{lines:?}");
    }
    mesh.stop().await.unwrap();
}
