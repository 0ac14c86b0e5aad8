//! A job starts with the results of those before it.

use crate::live::mesh::View;
use gpuvine::api::{JobStatus, Submit};

use super::{Desk, GPUS, has};
use crate::support::{call, mesh_of_users, text};

#[deadline::test]
#[ignore = "slow"]
async fn a_chain_runs_across_nodes_while_the_laptop_is_off() {
    let mut desk = Desk::new(&[("work/x", "stale\n"), ("work/old", "")]).await;
    desk.run(
        "gpuvine submit -J a -w alpha -H --out work -- sh -c 'echo a >work/x; touch work/tmp'
        gpuvine submit -J b -w beta --after a --out work -- sh -c 'echo b >>work/x; rm work/old'
        gpuvine submit -J c -w alpha --after a --out work -- sh -c 'mv work/tmp work/c'
        echo second >code
        gpuvine submit -J d --after b --after c --out work -- sh -c 'cat code >>work/x'",
    )
    .await;
    let jobs = desk.mesh.nodes[2].client().jobs(false).await.unwrap();
    let id = |name| &jobs.iter().find(|it| it.name == name).unwrap().id;
    desk.mesh.nodes[2].kill().await.unwrap();
    desk.mesh.nodes[0].output(&["release", id("a")]).await.unwrap();
    desk.mesh.nodes[0].output(&["wait", id("d")]).await.unwrap();
    desk.mesh.nodes[2].start(None).await.unwrap();
    desk.run("gpuvine wait d").await;
    assert_eq!(desk.run("ls work; cat work/x").await, "c\nx\na\nb\nsecond\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_does_not_guess_between_two_versions() {
    let desk = Desk::new(&[("x", "stale")]).await;
    let script = |out: &str| {
        format!(
            "gpuvine submit -J a -H {out} -- sh -c 'echo a >x; echo same >y'
        gpuvine submit -J b -H {out} -- sh -c 'echo b >x; echo same >y'
        gpuvine submit -J c --after a --after b -- sh -c 'test ! -e x && cat y'
        gpuvine release a; gpuvine release b; gpuvine wait c; gpuvine logs c"
        )
    };
    let printed = desk.run(&script("")).await;
    has(&printed, "have left different versions of x, so this job gets neither");
    has(&printed, "\nsame\n");
    has(&desk.ends(1, &script("--out .")).await, "different versions of x; let them write");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_waits_for_the_node_that_has_the_results() {
    let mut desk = Desk::new(&[]).await;
    desk.mesh.add(&crate::support::program(), "gamma", &["--gpus", GPUS]).await.unwrap();
    desk.mesh.settle().await.unwrap();
    desk.run(
        "gpuvine submit -J a -w beta -H --out x -- sh -c 'echo a >x'
        gpuvine submit -J b -w alpha -H --after a --out y -- cp x y
        gpuvine release a; gpuvine wait a",
    )
    .await;
    desk.mesh.nodes[1].kill().await.unwrap();
    desk.run("until gpuvine release b; do :; done").await;
    let is_told = |view: &View| {
        let mut reasons = view.jobs.iter().flat_map(|job| &job.reason);
        reasons.any(|it| it.contains("waiting for the results of job")).then_some(())
    };
    desk.mesh.nodes[2].until("the job waits", is_told).await.unwrap();
    desk.mesh.nodes[1].start(None).await.unwrap();
    assert_eq!(desk.run("gpuvine wait -q b >/dev/null; cat y").await, "a\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_edit_after_the_end_of_a_job_replaces_its_result() {
    let desk = Desk::new(&[]).await;
    let submit = "gpuvine submit -J a -- sh -c 'echo job >code; head -c 5000000 /dev/zero >big'";
    let submitted = desk.run(submit).await;
    let script = "gpuvine wait -q a >/dev/null 2>&1; echo edit >code; touch -d '1 second' code
        gpuvine run -q --after a -w alpha -- sh -c 'cat code; wc -c <big'
        gpuvine run -q --after a -w beta -- sh -c 'wc -c <big'";
    let notice = "gpuvine: starting with your code, which is newer than that of job";
    let job = submitted.lines().next().unwrap();
    let notices = format!("{notice} {job}\n").repeat(2);
    assert_eq!(desk.run(script).await, format!("edit\n5000000\n5000000\n{notices}"));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn nobody_gets_the_results_of_another_user() {
    let mesh = mesh_of_users(&[("alpha", "ada", GPUS), ("other", "bob", "none")]).await;
    let folder = crate::files::project(&mesh, "project", &[("code", "")]);
    let mut submit = mesh.nodes[0].gpuvine(&["submit", "--out-shared", "live", "touch", "live/x"]);
    let id = text(&call(submit.current_dir(&folder), b"").await.unwrap().stdout);
    mesh.nodes[0].output(&["wait", id.trim()]).await.unwrap();
    let hers = mesh.nodes[0].client().job(id.trim()).await.unwrap();
    let shared = serde_json::json!(hers.details)["pipeline"]["shared"][0].clone();

    let bob = mesh.nodes[1].client();
    let mut detached = mesh.nodes[1].gpuvine(&["submit", "true"]);
    call(detached.current_dir(&folder), b"").await.unwrap();
    let manifest = std::fs::read_dir(mesh.nodes[1].dir.join("files/manifests")).unwrap().next();
    let manifest = manifest.unwrap().unwrap().file_name().into_string().unwrap();
    for (id, shared) in [(id.trim(), None), (shared["id"].as_str().unwrap(), Some(&shared))] {
        let id: gpuvine::model::id::JobId = id.parse().unwrap();
        let stage = serde_json::json!({"id": id, "after": [], "is_named": true, "shared": shared});
        let details = serde_json::json!({"pipeline": {"root": folder, "stages": [stage]}});
        let submit = Submit {
            details: serde_json::from_value(details).unwrap(),
            files: Some(gpuvine::api::SubmitFiles {
                manifest: manifest.clone(),
                folder: String::new(),
            }),
            detached: true,
            ..crate::support::submit("thief", &["true"])
        };
        let mut job = bob.submit(&submit).await.unwrap();
        while !job.state.is_ended() {
            job = bob.wait(&job.id).await.unwrap();
        }
        assert_eq!(job.state, JobStatus::Rejected);
        has(&job.reason.unwrap(), "has no such files of this user");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_rotated_checkpoint_goes_whole_also_if_its_job_fails() {
    let desk = Desk::new(&[("runs/1/d/aaf", "1"), ("runs/1/meta", "1")]).await;
    let rotate = "mkdir -p runs/2/d; touch runs/2/d/bbc runs/2/meta; rm -r runs/1; exit 3";
    desk.ends(3, &format!("gpuvine run --out runs -- sh -c '{rotate}'")).await;
    assert_eq!(desk.run("ls runs").await, "2\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_suggested_command_replaces_only_what_the_job_was_given() {
    let desk = Desk::new(&[(".gitignore", "history\n"), ("history", "six runs\n")]).await;
    let told = desk.run("gpuvine run -- sh -c 'echo one run >history; echo more >>code'").await;
    let advice = told.split("to get the files: ").nth(1).unwrap().split(" (").next().unwrap();
    has(&desk.run(advice).await, "kept your file; the job's version is history.job-");
    assert_eq!(
        desk.run("cat history history.job-* code").await,
        "six runs\none run\nfirst\nmore\n"
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_batch_script_starts_with_what_its_dependency_has_written() {
    let desk = Desk::new(&[("x", "stale\n")]).await;
    let script = "gpuvine slurm install --hide-slurm --to ../bin
        export GPUVINE_IN_PLACE=0 GPUVINE_DIR=$PWD/../laptop
        a=$(../bin/sbatch --parsable -H -G1 -w alpha --wrap 'echo a >x')
        b=$(../bin/sbatch --parsable -d afterok:$a -G1 -w beta --wrap 'cp x y')
        gpuvine release $a; gpuvine wait $b";
    desk.run(script).await;
    assert_eq!(desk.run("cat x y").await, "a\na\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_link_that_its_user_has_changed_stays() {
    let desk = Desk::new(&[]).await;
    desk.run(
        "ln -s 1 best; gpuvine submit -J a -H --out . -- ln -sf 2 best; ln -sf 3 best
        gpuvine release a; gpuvine wait a",
    )
    .await;
    assert_eq!(desk.run("readlink best best.job-*").await, "3\n2\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn folders_of_an_earlier_attempt_reach_the_next_job_and_the_user() {
    let script = "if [ $GPUVINE_ATTEMPT = 1 ]; then
            rm -r work/a work/b; mkdir -p work/a work/new/empty; touch work/a/x work/b
        fi
        test $GPUVINE_ATTEMPT = 3";
    let desk = Desk::new(&[("job.sh", script), ("work/a", "1"), ("work/b/y", "2")]).await;
    let submit = "gpuvine submit -J a --retries 2 --out work sh job.sh
        gpuvine submit -J b --after a -- ls work/a/x work/new/empty
        gpuvine wait a b";
    desk.run(submit).await;
    let found = desk.run("find work | LC_ALL=C xargs ls -dp | xargs").await;
    assert_eq!(found, "work/ work/a/ work/a/x work/b work/new/ work/new/empty/\n");
    desk.mesh.stop().await.unwrap();
}
