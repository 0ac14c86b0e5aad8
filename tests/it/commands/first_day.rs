//! The slips and questions of a user's first day get the answer that helps.

use std::os::unix::fs::PermissionsExt as _;

use crate::support::desk::Desk;

const ONE_GPU: [(&str, &str, &str); 2] =
    [("alpha", "admin", "sim:1xA100-80G"), ("laptop", "ada", "none")];

#[deadline::test]
async fn a_mistyped_script_takes_no_gpu() {
    let desk = Desk::new(&[("train.py", ""), ("src/tune.py", ""), ("run.sh", "")]).await;
    for (command, missing, meant) in [
        ("python trian.py", "trian.py", "train.py"),
        ("Train.py", "Train.py", "train.py"),
        ("torchrun --nproc-per-node 2 tune.py", "tune.py", "src/tune.py"),
        ("python3 -u src/tuen.py", "src/tuen.py", "src/tune.py"),
        ("bash rnu.sh", "rnu.sh", "run.sh"),
    ] {
        assert_eq!(
            desk.run(&format!("fails gpuvine run {command}")).await,
            format!("gpuvine: {missing} does not exist here\nhint: did you mean {meant}?\n")
        );
    }
    assert_eq!(desk.run("gpuvine jobs").await, "no jobs\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_script_in_the_home_directory_is_sent_alone() {
    let desk = Desk::new(&[("hello.sh", "echo hello; ls"), ("private", "")]).await;
    for script in ["hello.sh", "./hello.sh"] {
        let printed = desk.run(&format!("HOME=$PWD gpuvine run -q sh {script}")).await;
        assert_eq!(printed, "hello\nhello.sh\n");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_option_that_may_be_misread_is_explained_once() {
    let desk = Desk::new(&[]).await;
    for (option, told) in [
        ("--time 3600", "--time is read as in Slurm: 2days 12h; for another limit"),
        ("--time 24:00", "--time is read as in Slurm: 24m; for another limit"),
        ("-o runs", "to the file runs; for its results: --out runs\n"),
        ("-o model.pt", "to the file model.pt; for its results: --out model.pt\n"),
    ] {
        let printed =
            desk.run(&format!("gpuvine run {option} true; gpuvine run {option} true")).await;
        assert_eq!(printed.matches(told).count(), 1, "{printed}");
    }
    let printed = desk.run("gpuvine run --time 1h -o train.log true").await;
    assert!(!printed.contains("--time") && !printed.contains("--out"), "{printed}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_is_not_submitted_changes_and_sends_nothing() {
    let desk = Desk::new(&[("job.sh", "#!/bin/sh\n#SBATCH -o logs/x\ntrue")]).await;
    desk.run("gpuvine run --explain job.sh; sbatch --test-only job.sh; test ! -e logs").await;

    let many = "for n in $(seq 17); do mkdir d$n; touch d$n/a; set -- \"$@\" --data d$n; done";
    assert_eq!(
        desk.run(&format!("{many}; fails gpuvine run \"$@\" true")).await,
        "gpuvine: a job can have at most 16 --data, and this one has 17\n\
         hint: name a directory above some of them\n"
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_user_of_a_full_mesh_learns_what_is_in_the_way() {
    let desk = Desk::with_nodes(&ONE_GPU, &[]).await;
    let first = desk.run("submit --name first sleep 600").await;
    desk.until("gpuvine gpus", "first").await;

    // The answer of the controller is late on a busy machine.
    let submit = "gpuvine cancel second || true; gpuvine submit --name second true";
    desk.until(submit, "gpuvine: it waits: 0 of 1 matching GPU free\n").await;
    assert_eq!(
        desk.run("gpuvine why second").await,
        format!(
            "waits for 1 GPU:\n  alpha has 0 of 1 GPU free\n    job {} (first) of ada holds 1 GPU\n",
            first.trim()
        )
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn commands_without_a_job_take_the_latest_and_print_local_times() {
    let desk = Desk::new(&[]).await;
    desk.run("submit --out a sh -c 'echo 1 >a'; gpuvine wait; rm a; gpuvine pull; test -s a").await;

    let ended = "gpuvine show --json 2>&- | sed -n 's/^  \"ended\": \"\\(.*\\)\",/\\1/p'";
    let zone = "export TZ=IST-5:30";
    let local = desk.run(&format!("{zone}; date -d \"$({ended})\" '+%F %T'")).await;
    for command in ["why", "show"] {
        desk.prints(&format!("{zone}; gpuvine {command}"), &[local.trim()]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_list_of_jobs_has_the_error_of_a_failed_job() {
    let desk = Desk::new(&[("fail.sh", "echo \"KeyError: 'lr'\" >&2; exit 1")]).await;
    desk.run("fails gpuvine run sh fail.sh").await;
    desk.until("gpuvine jobs", "exit code 1: KeyError: 'lr'").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_refusal_names_the_way_that_works() {
    let desk = Desk::new(&[("train.py", "")]).await;
    for (command, hint) in [
        ("invite", "run this on an admin's machine: alpha\n"),
        ("cp alpha:data .", "for those of a machine, use scp\n"),
        ("cp train.py ada@host:", "for those of a machine, use scp\n"),
        ("run train.py::main", "with the Python package"),
        ("run --python 3.12 train.py", ".python-version"),
        ("run torchrun train.py", "torchrun comes with the Python package torch:"),
        ("run sh -c 'jupyter lab'", "jupyter comes with the Python package jupyterlab:"),
        ("describe job x", "`gpuvine show JOB`"),
        ("jobs -o wide", "pipe the output"),
        ("logs --previous", "--attempt N"),
    ] {
        desk.prints(&format!("fails gpuvine {command}"), &[hint]).await;
    }

    let in_job = "fails env -i HOME=/nonexistent GPUVINE_JOB_ID=1 $(command -v gpuvine) jobs";
    desk.prints(in_job, &["this command runs inside a job"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_name_is_more_than_the_start_of_several_ids() {
    let nodes = [("alpha", "ada", "sim:1xA100-80G"), ("laptop", "ada", "none")];
    let desk = Desk::with_nodes(&nodes, &[]).await;
    // The laptop is the home of these jobs. Two of their ids soon begin with the same letter.
    let find_letter = "while [ -z \"$letter\" ]; do
        gpuvine run -q true
        letter=$(gpuvine jobs | cut -c 1 | grep '[a-z]' | sort | uniq -d)
    done; echo $letter";
    let letter = desk.run(find_letter).await;

    let on_server = format!("GPUVINE_DIR={}", desk.mesh.nodes[0].dir.display());
    let job =
        desk.run(&format!("{on_server} gpuvine submit -q --name {} true", letter.trim())).await;
    desk.prints(&format!("gpuvine show {letter}"), &[job.trim()]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn doctor_names_the_program_that_hangs() {
    let desk = Desk::new(&[("slow/curl", "#!/bin/sh\nexec tail -f /dev/null --pid $PPID")]).await;
    let curl = desk.folder.join("slow/curl");
    std::fs::set_permissions(curl, std::fs::Permissions::from_mode(0o755)).unwrap();
    let script = r#"mkdir state; echo "task_env = { PATH = '$PWD/slow:/usr/bin' }" >state/config.toml
        fails gpuvine --dir state doctor"#;
    desk.prints(script, &["no answer within", "time curl --version"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn jobs_in_an_empty_directory_get_each_others_results() {
    let desk = Desk::new(&[]).await;
    let script = "mkdir ../empty; cd ../empty
        first=$(submit --hold sh -c 'echo prepared >result')
        second=$(submit --after $first cat result)
        gpuvine release $first; gpuvine wait -q $second; gpuvine logs $second";
    desk.prints(script, &["prepared\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_renamed_project_gets_the_command_that_brings_its_results() {
    let desk = Desk::new(&[]).await;
    let submit = "job=$(submit --hold sh -c 'echo 1 >new'); gpuvine release $job >/dev/null";
    let printed = desk.run(&format!("{submit}; mv $PWD ../renamed; gpuvine wait")).await;
    let (_, pull) = printed.split_once("deleted; run this in another directory: ").expect(&printed);

    std::fs::rename(desk.folder.with_file_name("renamed"), &desk.folder).unwrap();
    desk.run(&format!("{}; test -s new", pull.lines().next().unwrap())).await;
    desk.mesh.stop().await.unwrap();
}
