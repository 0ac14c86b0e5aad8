//! Steps over the streams of the mesh, what a task may ask its daemon, and changes of jobs.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use crate::live::mesh::{Mesh, Node};
use gpuvine::api::JobStatus;

use crate::support::{Fifo, code, gpuvine, mesh, mesh_of_users, text};

const TWO: [(&str, &str); 2] = [("alpha", "sim:1xA100-80G"), ("beta", "sim:1xA100-80G")];

fn fifo(mesh: &Mesh, name: &str) -> Fifo {
    std::fs::set_permissions(mesh.root(), Permissions::from_mode(0o755)).unwrap();
    let fifo = Fifo::new(mesh.root().join(name));
    std::fs::set_permissions(&fifo.path, Permissions::from_mode(0o666)).unwrap();
    fifo
}

async fn submit(node: &Node, options: &[&str], script: &str) {
    let line = [&["submit", "--no-upload", "--name", "it"], options, &["--", "sh", "-c", script]];
    node.output(&line.concat()).await.unwrap();
}

/// The numbers go to the process on beta and back, and both daemons are killed in the middle.
#[deadline::test]
#[ignore = "slow"]
async fn a_step_loses_no_byte_when_the_daemons_of_its_nodes_are_killed() {
    let mut mesh = mesh(&TWO).await;
    let [begun, sent] = ["begun", "sent"].map(|name| fifo(&mesh, name));
    let goes_on = mesh.root().join("go");
    let [a, b, c] = [&begun.path, &goes_on, &sent.path].map(|it| it.display());
    let script = format!(
        "{{ seq 50000; until [ -e {b} ]; do sleep 0.05; done; echo >{c}; seq 50001 100000; }} |
         srun -N1 -w beta sh -c 'head -n 50000; echo >{a}; exec cat' | cksum; seq 100000 | cksum"
    );
    submit(&mesh.nodes[0], &["-N2"], &script).await;
    begun.written().await;
    for node in &mut mesh.nodes {
        node.kill().await.unwrap();
    }
    std::fs::write(&goes_on, "").unwrap();
    sent.written().await;
    for node in &mut mesh.nodes {
        node.start(None).await.unwrap();
    }
    let alpha = &mesh.nodes[0];
    assert_eq!(code(&gpuvine(alpha, &["wait", "it"], b"").await), 0);
    let printed = alpha.output(&["logs", "it"]).await.unwrap();
    let sums: Vec<&str> = printed.lines().collect();
    assert!(sums.len() == 2 && sums[0] == sums[1], "{printed}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_task_can_use_its_own_job_and_no_other() {
    let mesh = mesh(&TWO).await;
    let alpha = &mesh.nodes[0];
    let held = alpha.output(&["--json", "submit", "--no-upload", "--hold", "true"]).await.unwrap();
    let held: serde_json::Value = serde_json::from_str(&held).unwrap();
    // The home is alpha, so beta has to pass its requests on.
    let script = format!(
        "srun -N1 -w beta scontrol update JobId=$SLURM_JOB_ID JobName=renamed
         squeue -h -j $SLURM_JOB_ID -o %j
         for refused in 'scancel {other}' 'scontrol release {other}' squeue 'sbatch --wrap true' \
             \"env GPUVINE_TASK_KEY=$(printf %064d 0) scancel $SLURM_JOB_ID\"; do
             $refused 2>/dev/null && echo \"$refused works\"
         done; true",
        other = held["number"]
    );
    let line = ["run", "-q", "--no-upload", "-N2", "--", "sh", "-c", &script];
    let output = gpuvine(alpha, &line, b"").await;
    assert_eq!((code(&output), text(&output.stdout).as_str()), (0, "renamed\n"), "{output:?}");
    let other = alpha.client().job(held["id"].as_str().unwrap()).await.unwrap();
    assert_eq!(other.state, JobStatus::Waiting);
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_child_that_goes_on_writing_does_not_keep_its_step() {
    let mesh = mesh(&TWO).await;
    let script = "srun sh -c 'while echo tick; do sleep 0.01; done & echo over' | grep -c over";
    let line = ["run", "-q", "--no-upload", "-N2", "--", "sh", "-c", script];
    let output = gpuvine(&mesh.nodes[0], &line, b"").await;
    assert_eq!((code(&output), text(&output.stdout).as_str()), (0, "2\n"), "{output:?}");
    mesh.stop().await.unwrap();
}

/// The laptop has handed the job over, so its home is another node.
#[deadline::test]
#[ignore = "slow"]
async fn the_limit_of_a_running_job_is_changed_and_a_requeued_job_starts_again() {
    let nodes = [("server", "bob", "sim:1xA100-80G"), ("laptop", "ada", "none")];
    let mesh = mesh_of_users(&nodes).await;
    let (server, laptop, begun) = (&mesh.nodes[0], &mesh.nodes[1], fifo(&mesh, "begun"));
    let script =
        format!("echo run $SLURM_RESTART_COUNT; echo >{}; sleep 1000", begun.path.display());
    submit(laptop, &["--time", "1h"], &script).await;
    begun.taken().await;
    laptop.output(&["update", "it", "--time", "2h", "--priority", "-3"]).await.unwrap();
    laptop.output(&["requeue", "it"]).await.unwrap();
    begun.written().await;
    let job = laptop.until("it runs again", |view| {
        view.jobs.iter().find(|it| it.state == JobStatus::Running && it.earlier.len() == 1).cloned()
    });
    let job = job.await.unwrap();
    assert_eq!((job.priority, job.details.time_limit_secs), (-3, Some(7200)));
    laptop.output(&["update", "it", "--time", "1s"]).await.unwrap();
    assert_eq!(code(&gpuvine(laptop, &["wait", "it"], b"").await), 124);
    assert_eq!(laptop.output(&["logs", "it"]).await.unwrap().trim(), "run 1");
    for line in [&["update", &job.id, "--time", "1h"][..], &["requeue", &job.id]] {
        let refused = gpuvine(laptop, line, b"").await;
        assert!(code(&refused) == 1 && text(&refused.stderr).contains("has failed"), "{refused:?}");
    }
    server.until("the GPU is free", crate::support::all_free).await.unwrap();
    mesh.stop().await.unwrap();
}

/// Each process begins its line before any ends one.
#[deadline::test]
#[ignore = "slow"]
async fn the_lines_of_processes_on_one_node_do_not_mix() {
    let mesh = mesh(&TWO).await;
    let script = "printf $RANK/; touch $LOCAL_RANK; until [ -e 0 -a -e 1 ]; do sleep 0.01; done; \
                  echo $WORLD_SIZE";
    for starter in [&[][..], &["srun"]] {
        let options = ["run", "-q", "--no-upload", "-N2", "--label", "--ntasks-per-node=2", "--"];
        let line = [&options, starter, &["sh", "-c", script]].concat();
        let printed = mesh.nodes[0].output(&line).await.unwrap();
        let mut lines: Vec<&str> = printed.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines, ["0: 0/4", "0: 1/4", "1: 2/4", "1: 3/4"]);
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn scripts_of_run_keep_their_leftovers_wrappers_and_numbers_of_processes() {
    let mesh = mesh(&TWO[..1]).await;
    let late = "srun -n2 sh -c '(until [ -e go ]; do sleep .01; done; echo late; >$RANK) &'; >go; \
                until [ -e 0 -a -e 1 ]; do sleep .01; done; srun true";
    let cases: [(&[&str], &str, &str, &str); 10] = [
        (&["-n2"], "echo setup; srun echo x", "setup\nx\nx\n", ""),
        (&[], "srun printenv SLURM_STEP_ID", "0\n", ""),
        (&[], late, "late\nlate\n", ""),
        (&["-n2", "-e", "SLURM_STEP_ID=0"], "echo $WORLD_SIZE", "2\n2\n", ""),
        (&[], "ulimit -Sn 48; srun -n24 true && echo ok", "ok\n", ""),
        (&[], "srun --export=\"ALL,A=it's,B=2\" printenv B", "2\n", ""),
        (&[], "#SBATCH -c2\nsrun -c1 echo x", "x\n", "Slurm would start 2"),
        (
            &[],
            "#SBATCH -J a#1\nPATH=$PATH; srun() { echo own; }; srun",
            "own\n",
            "begins a comment",
        ),
        (&[], "#SBATCH --export=A=1\n#SBATCH --export=B=2\necho $A$B", "2\n", "only the last"),
        (&[], "#SBATCH -J a\necho $SLURM_NTASKS", "\n", "SLURM_NTASKS only with its option"),
    ];
    let path = mesh.root().join("job.sh");
    for (options, script, printed, warning) in cases {
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        let command = match script.starts_with('#') {
            true => vec![path.to_str().unwrap()],
            false => vec!["sh", "-c", script],
        };
        let line = [&["run", "--no-upload"], options, &["--"], &command].concat();
        let ran = gpuvine(&mesh.nodes[0], &line, b"").await;
        assert!(
            text(&ran.stdout) == printed && text(&ran.stderr).contains(warning),
            "{script}: {ran:?}"
        );
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_step_refuses_wrong_values_and_takes_the_last_of_two_spellings() {
    let mesh = mesh(&TWO[..1]).await;
    let script = "for option in --uid=none --immediate=soon --prolog=none; do
            srun $option echo started 2>&1
        done
        srun --ntasks-per-node=1 --tasks-per-node=2 --mpi=pmi2 --mpi=none echo twice";
    let line = ["run", "-q", "--no-upload", "--", "sh", "-c", script];
    let expected = "srun: error: --uid: gpuvine has no such option\n\
        srun: error: --immediate=soon: it is not a number of seconds\nstarted\ntwice\ntwice\n";
    assert_eq!(mesh.nodes[0].output(&line).await.unwrap(), expected);
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_rejected_script_is_told_which_options_to_compare() {
    let mesh = mesh(&TWO[..1]).await;
    let script = mesh.root().join("job.sh");
    std::fs::write(&script, "#!/bin/sh\n#SBATCH -n 2 -c 9000\ntrue\n").unwrap();
    for command in ["run", "submit"] {
        let line = [command, "--no-upload", script.to_str().unwrap()];
        let output = gpuvine(&mesh.nodes[0], &line, b"").await;
        assert_eq!(code(&output), 1);
        assert!(text(&output.stderr).contains("hint: compare --cpus-per-task"), "{output:?}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn labels_are_also_in_the_files_of_a_process_or_a_node() {
    let mesh = mesh(&TWO[..1]).await;
    let script = "cd $TMPDIR; srun -l -n2 -o %t.out -e %N.err sh -c 'echo a; printf b; echo c >&2'
        cat 0.out 1.out; sort alpha.err";
    let line = ["run", "-q", "--no-upload", "--", "sh", "-c", script];
    let printed = mesh.nodes[0].output(&line).await.unwrap();
    assert_eq!(printed, "0: a\n0: b\n1: a\n1: b\n0: c\n1: c\n");
    mesh.stop().await.unwrap();
}
