//! `gpuvine rerun`, the hints that name it, and `gpuvine cancel --all`.

use crate::support::desk::Desk;

#[deadline::test]
async fn one_command_runs_a_mended_job_and_the_job_that_waited_for_it() {
    let desk = Desk::new(&[]).await;
    let id = desk.run("submit -J a -H -e V=1 --out work -- sh step.sh").await;
    let hint = format!("gpuvine rerun {id}");
    desk.run("submit -J b --after a -e V=b --out work -- sh -c 'echo $V >>work/x'").await;
    desk.prints("gpuvine release a; fails gpuvine wait b", &[&hint]).await;
    for command in ["gpuvine why a", "fails gpuvine requeue a", "fails gpuvine attach a"] {
        desk.prints(command, &[&hint]).await;
    }
    desk.prints("fails gpuvine rerun b", &["(b) cannot run yet", &hint]).await;
    let mend = "echo 'mkdir work; echo v$V | tee work/x' >step.sh; cd /; gpuvine rerun a -e V=2";
    desk.prints(mend, &["changed since then: step.sh\n", "(b) follows as", "\nv2\n"]).await;
    desk.prints("gpuvine wait b; cat work/x", &["\nv2\nb\n"]).await;
    desk.prints(&format!("fails {hint}"), &["was already repeated"]).await;
    assert_eq!(desk.states("b").await, "rejected succeeded");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_diamond_follows_once_when_both_of_its_failed_parents_are_repeated() {
    let desk = Desk::new(&[]).await;
    desk.run(
        "submit -J a -H -- sh step.sh
        submit -J x -H -- sh step.sh
        submit -J b --after a --array 0-1 true
        submit -J c --after a true
        submit -J d --after b --after any:c --after x true
        submit -J tidy --after any:a true
        gpuvine release a x; fails gpuvine wait a x b c d tidy; echo true >step.sh",
    )
    .await;
    let twice = "gpuvine rerun a -dH & gpuvine rerun a -dH & wait";
    desk.prints(twice, &["(b) follows", "(c) follows", "(d) does not follow yet"]).await;
    desk.prints("gpuvine rerun x -d; gpuvine release a; gpuvine wait d", &["(d) follows"]).await;
    assert_eq!(desk.states("a").await, "failed succeeded");
    for name in ["b", "c", "d"] {
        assert_eq!(desk.states(name).await, "rejected succeeded", "{name}");
    }
    assert_eq!(desk.states("tidy").await, "succeeded");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_follows_whether_it_is_rejected_at_once_or_not_yet() {
    let desk = Desk::new(&[]).await;
    desk.run(
        "fails gpuvine run -J a -- sh step.sh
        fails submit -J late --after a true
        submit -J slow -H true
        submit -J doomed --after slow --after a true
        fails gpuvine rerun a
        echo true >step.sh; gpuvine rerun a
        gpuvine release slow; gpuvine wait late doomed",
    )
    .await;
    assert_eq!(desk.states("late").await, "rejected rejected succeeded");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn only_failed_elements_run_again_and_the_next_job_gets_all_results() {
    let element = "i=$SLURM_ARRAY_TASK_ID; mkdir -p work
        echo $V:$SLURM_ARRAY_TASK_COUNT:$SLURM_ARRAY_TASK_MIN-$SLURM_ARRAY_TASK_MAX >work/$i
        case $V$i in old[124]) exit 1; esac";
    let desk = Desk::new(&[("element.sh", element), (".gitignore", "work\n")]).await;
    for out in ["", "--out work", "--out-shared work"] {
        let first = format!(
            "rm -rf work; submit -J sweep -H --array 0-5%2 -e V=old {out} -- sh element.sh
            submit -J sum --after sweep -- sh -c 'echo $(cat work/*)'
            gpuvine release sweep; fails gpuvine wait sweep sum"
        );
        desk.prints(&first, &["to run the failed elements again"]).await;
        let one = "gpuvine rerun sweep.4 -e V=new; fails gpuvine wait sweep";
        desk.prints(one, &["element 4%2, leaving 2 more", "(sum) does not follow yet"]).await;
        let rest = "gpuvine rerun sweep; gpuvine wait sum sweep; gpuvine logs sum";
        let all = "old:6:0-5 new:6:0-5 new:6:0-5 old:6:0-5 new:6:0-5 old:6:0-5\n";
        desk.prints(rest, &["elements 1-2%2;", all]).await;
    }
    desk.prints("fails gpuvine rerun sweep", &["all elements have succeeded"]).await;
    desk.prints("fails gpuvine rerun sweep --array 4-6", &["has no element 6"]).await;
    desk.prints("gpuvine rerun sweep --all; gpuvine wait sweep", &["6 succeeded"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn options_of_all_sources_are_kept_and_secrets_are_read_again() {
    let show = "echo got $GPUVINE_GPU_COUNT $A $B $C $D $S ${#1} $(cat set/n)";
    let files = [("show.sh", show), ("gpuvine.toml", "env.A = 1"), ("job.toml", "env.B = 2")];
    let desk = Desk::new(&files).await;
    let first = "mkdir ../set; echo n >../set/n; echo old | gpuvine secret set S
        D=4 gpuvine run -J a --file job.toml --data ../set -e C=3 -e D \
            sh show.sh $(printf %05000d 0)";
    desk.prints(first, &["got 1 1 2 3 4 old 5000 n\n"]).await;
    desk.prints("export D=5; fails gpuvine rerun a", &["restore D,"]).await;
    let second = "echo hunter2 | gpuvine secret set S; D=4 gpuvine rerun a -G2";
    desk.prints(second, &["the code has not changed", "got 2 1 2 3 4 hunter2 5000 n\n"]).await;
    let third = "echo env.B = 7 >job.toml; gpuvine rerun a -e D=5 -- sh show.sh xy";
    desk.prints(third, &["the job file", "got 2 1 7 3 5 hunter2 2 n\n"]).await;
    desk.prints("rm job.toml; fails gpuvine rerun a", &["job.toml is gone"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn scripts_for_slurm_and_from_standard_input_are_repeated() {
    let script = "#!/bin/sh\n#SBATCH --gres=gpu:2\necho got $GPUVINE_GPU_COUNT $V\n";
    let desk = Desk::new(&[("job.sh", script)]).await;
    for command in ["submit", "sbatch"] {
        for (source, word) in [("job.sh", "new"), ("<job.sh", "got")] {
            let script = format!(
                "sed -i s/new/got/ job.sh; {command} -J a -o ../log {source}; gpuvine wait a
                sed -i s/got/new/ job.sh; gpuvine rerun a -d -e V=1; gpuvine wait a; cat ../log"
            );
            desk.prints(&script, &[&format!("\n{word} 2 1\n")]).await;
        }
    }
    let unset = "submit -J v job.sh; gpuvine wait v; export V=5; fails gpuvine rerun v";
    desk.prints(unset, &["restore V,"]).await;
    desk.run(
        "a=$(sbatch --parsable -H --wrap 'sh step.sh'); sbatch -J b -d afterok:$a --wrap true
        gpuvine release $a; fails gpuvine wait b
        echo true >step.sh; gpuvine rerun $a; gpuvine wait b",
    )
    .await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_rerun_keeps_updates_and_is_refused_where_it_could_differ() {
    let desk = Desk::new(&[]).await;
    desk.prints("fails gpuvine run -t 1s -- tail -f /dev/null", &[" --time 2s\n"]).await;
    assert!(!desk.run("fails gpuvine run false").await.contains("gpuvine rerun"));
    desk.prints("submit -J a -H -t 1h false; fails gpuvine rerun a", &["is not repeated"]).await;
    let updated = "gpuvine update a -J b -t 3h; gpuvine release b; fails gpuvine wait b
        fails gpuvine rerun b; gpuvine rerun b --explain";
    desk.prints(updated, &["--name=b", "--time=3h"]).await;
    assert_eq!(desk.states("b").await, "failed failed");
    let elsewhere = "export XDG_STATE_HOME=$PWD/../other";
    desk.prints(&format!("{elsewhere}; fails gpuvine rerun b"), &["has no record"]).await;
    assert!(!desk.run(&format!("{elsewhere}; gpuvine why b")).await.contains("gpuvine rerun"));
    let interrupted = "old=$(submit -J c false); fails gpuvine wait c
        rm $XDG_STATE_HOME/gpuvine-history/$(gpuvine rerun c -dH); fails gpuvine rerun $old";
    desk.prints(interrupted, &["may already be a rerun"]).await;
    let later = "submit -J d -H sh step.sh; submit -J e --after d --begin +9h true
        gpuvine release d; fails gpuvine wait e; gpuvine rerun d -- true; gpuvine show e";
    desk.prints(later, &["(e) follows", "--begin="]).await;
    desk.prints("mv ../project ../moved; fails gpuvine rerun b", &["cannot enter"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn cancel_all_ends_only_ones_own_jobs_and_no_service() {
    let desk = Desk::new(&[]).await;
    let server = &desk.mesh.nodes[0];
    desk.run(
        "submit -J a -- tail -f /dev/null; submit -J b --after any:a true
        gpuvine serve -d -J chat --replicas 1 -- tail -f /dev/null",
    )
    .await;
    let own = server.output(&["submit", "-H", "true"]).await.unwrap();
    let cancelled = server.output(&["cancel", "--all", "--yes"]).await.unwrap();
    assert_eq!(cancelled.trim(), format!("{} cancelled", own.trim()));
    desk.prints("fails gpuvine cancel --all", &["2 jobs", "add --yes"]).await;
    desk.prints("gpuvine cancel --all --yes; fails gpuvine wait a b", &["services stop"]).await;
    assert_eq!([desk.states("a").await, desk.states("b").await], ["cancelled"; 2]);
    desk.prints("gpuvine cancel --all --json", &["keep running: chat", "[]"]).await;
    desk.prints("fails gpuvine rerun chat", &["it is a service"]).await;
    desk.run("gpuvine services stop chat").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_failure_undoes_only_its_own_deletions() {
    let desk = Desk::new(&[]).await;
    let array = "mkdir work; for it in $(seq 0 40); do touch work/$it; done
        echo 'it=$GPUVINE_ARRAY_INDEX; rm work/$it; test $((it % 13)) != 0' >step.sh
        submit -J sweep --array 0-39%1 --out work -- sh step.sh
        fails gpuvine wait sweep; echo left: $(ls work)";
    desk.prints(array, &["left: 0 13 26 39 40\n"]).await;
    let shared = "submit -J a -H --out-shared work -- rm work/13
        submit -J b --after a --out-shared work -- sh -c 'rm work/26; false'
        gpuvine release a; fails gpuvine wait a b; echo left: $(ls work)";
    desk.prints(shared, &["left: 0 26 39 40\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_that_could_not_follow_is_named_and_follows_the_next_time() {
    let desk = Desk::new(&[]).await;
    let script = r#"export XDG_STATE_HOME=$PWD/../state; records=$XDG_STATE_HOME/gpuvine-history
        first=$(submit -J a -H -- sh step.sh); b=$(submit -J b --after a true)
        gpuvine release a; fails gpuvine wait a b; echo true >step.sh
        mv $records/$b ../record; second=$(fails gpuvine rerun -d a); gpuvine wait a
        mv ../record $records/$b; fails gpuvine rerun a; gpuvine wait b
        rm $records/$second; gpuvine rerun a 2>&1 | grep "name: gpuvine rerun $first""#;
    desk.prints(script, &["(b) does not follow: your account", "only the jobs after it run"]).await;
    assert_eq!(desk.states("a").await, "failed succeeded");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_option_is_dropped_wherever_it_came_from() {
    let desk = Desk::new(&[("gpuvine.toml", "time = \"1h\"\n")]).await;
    desk.run("gpuvine run -q -J a --fresh --out runs --mem 1G true").await;
    desk.run("gpuvine rerun -q a --without fresh,time").await;
    // The change stays for later reruns.
    let shown = desk.run("gpuvine rerun -q a; gpuvine show a").await;
    assert!(shown.contains("--mem=") && !shown.contains("--fresh"), "{shown}");
    assert!(!shown.contains("--time"), "{shown}");
    desk.prints("fails gpuvine rerun a --no-fresh", &["--without fresh"]).await;
    desk.prints("fails gpuvine rerun a --without colour", &["colour"]).await;
}

#[deadline::test]
async fn a_job_of_another_machine_is_repeated_only_after_a_yes() {
    let desk = Desk::new(&[("step.sh", "mkdir -p runs; echo $V >runs/v; exit 3\n")]).await;
    desk.run("fails gpuvine run -J a -e V=1 --out runs -- sh step.sh").await;
    let other = "export XDG_STATE_HOME=$PWD/../other V=secret; rm -rf runs;";
    desk.prints(&format!("{other} fails gpuvine rerun --yes a"), &["add -e V=VALUE"]).await;
    let asked = ["no record of it", "sh step.sh", "add --yes"];
    desk.prints(&format!("{other} fails gpuvine rerun a -e V=2"), &asked).await;
    // A rerun that submits nothing does not bind the job to its directory.
    desk.run(&format!("{other} mkdir ../wrong; cd ../wrong; gpuvine rerun -y a -e V --explain"))
        .await;
    assert_eq!(desk.states("a").await, "failed");

    let again = format!("{other} fails gpuvine rerun --yes a -e V=2; echo got $(cat runs/v)");
    desk.prints(&again, &["got 2"]).await;
    assert_eq!(desk.states("a").await, "failed failed");
}
