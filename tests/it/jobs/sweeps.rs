//! `--each`, the metrics of jobs, and `gpuvine compare`.

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use crate::nodes::supervisor::supervisor_of;
use crate::support::desk::Desk;
use crate::support::{code, gpuvine, text};

/// Its loss is its first argument. It fails once if its second one is `fail`.
const TRAIN: &str = r#"
mkdir -p runs
echo "step 1 loss 9.5"
echo "$1 $2" >> runs/log && : > runs/new && rm runs/new || exit 4
if [ "$2" = fail ] && [ "$(wc -l < runs/log)" = 1 ]; then echo "step 2 loss nan"; exit 3; fi
echo "step 2 loss $1"
"#;

async fn desk() -> Desk {
    Desk::new(&[("train.sh", TRAIN)]).await
}

/// What `gpuvine compare --json` prints.
async fn compare(desk: &Desk, arguments: &str) -> Value {
    serde_json::from_str(&desk.run(&format!("gpuvine compare --json {arguments}")).await).unwrap()
}

/// One field of each run.
fn column(comparison: &Value, pointer: &str) -> Value {
    let runs = comparison["runs"].as_array().unwrap();
    runs.iter().map(|run| run.pointer(pointer).cloned().unwrap_or_default()).collect()
}

#[deadline::test]
async fn each_run_has_its_own_results_and_a_rerun_repeats_only_the_failed_ones() {
    let desk = desk().await;
    let script = "submit --each lr=0.5,0.25 --each how=ok,fail sh train.sh {lr} {how} > /dev/null
                  fails gpuvine wait train.sh
                  cat sweeps/train/lr=0.5,how=ok/runs/log sweeps/train/lr=0.25,how=ok/runs/log
                  test ! -e runs; gpuvine compare train.sh";
    let best = "the best run is 2, with loss 0.25; its results: sweeps/train/lr=0.25,how=ok";
    desk.prints(script, &["0.5 ok\n0.25 ok\n", "NaN", best]).await;
    let first = compare(&desk, "train.sh").await;
    assert_eq!(column(&first, "/run"), json!(["2", "0", "1", "3"]));
    assert_eq!(column(&first, "/values/loss"), json!([0.25, 0.5, null, null]));
    assert_eq!(first["runs"][0]["arguments"], json!({"lr": "0.25", "how": "ok"}));

    // A repeated run continues from its own files.
    let script = "gpuvine wait $(gpuvine rerun -q train.sh) > /dev/null; cat sweeps/*/*/runs/log";
    let logs = "0.25 fail\n0.25 fail\n0.25 ok\n0.5 fail\n0.5 fail\n0.5 ok\n";
    desk.prints(script, &[logs]).await;
    assert_eq!(column(&compare(&desk, "").await, "/values/loss"), json!([0.25, 0.25, 0.5, 0.5]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_retry_continues_its_run_and_its_curve_and_a_new_sweep_begins_anew() {
    let desk = desk().await;
    let sweep = "gpuvine wait $(submit --retries 1 --each lr=0.5 sh train.sh {lr} fail)";
    let script = format!("{sweep}; {sweep}; cat sweeps/train*/lr=0.5/runs/log | wc -l; ls sweeps");
    desk.prints(&script, &["4\ntrain\ntrain-2\n"]).await;
    let points = column(&compare(&desk, "").await, "/curves/loss/points");
    assert_eq!(points, json!([[[1.0, 9.5], [2.0, 0.5]]]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_later_job_gets_only_the_results_of_a_sweep_that_it_names() {
    let desk =
        Desk::new(&[("train.sh", TRAIN), ("list.sh", "echo has: $(find . -name log)")]).await;
    let sweep = "submit --each lr=1,2 sh train.sh {lr}";
    desk.prints(&format!("gpuvine wait $({sweep})"), &[": sweeps/train in "]).await;
    let printed = desk.run("gpuvine run sh list.sh").await;
    assert!(printed.contains("has:\n") && !printed.contains("runs without"), "{printed}");
    desk.prints("gpuvine run --auto sh list.sh", &["has:\n"]).await;
    let other = "gpuvine wait $(submit --each x=1 sh list.sh {x}); gpuvine logs list.sh.0";
    desk.prints(other, &["has:\n"]).await;
    let named = "gpuvine run --auto sh list.sh sweeps/train/lr=2/runs/log";
    desk.prints(named, &["has: ./sweeps/train/lr=2/runs/log\n"]).await;
    let each = "gpuvine wait $(submit --auto --each v=1 sh list.sh sweeps/train/lr={v}/runs/log)";
    desk.prints(&format!("{each}; gpuvine logs list.sh.0"), &["./sweeps/train/lr=1/runs/log"])
        .await;
    let after = format!("gpuvine run --after $({sweep}) sh list.sh");
    desk.prints(&after, &["train-2/lr=1/runs/log", "train-2/lr=2/runs/log"]).await;

    // The command that `show` prints begins a new sweep.
    let shown = "gpuvine show train.sh | sed -n 's/^command *//p'";
    let again = format!("eval $({shown}); gpuvine wait train.sh; cat sweeps/sh/lr=1/runs/log");
    desk.prints(&again, &["\n1 \n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_value_stays_one_word_in_arguments_variables_and_results() {
    let desk = desk().await;
    let script = r#"gpuvine wait $(submit --each 'v=a b,$(id)' -e 'V=<{v}>' --out 'out/{v}' \
                      sh -c 'mkdir out; echo "$# $V {index}" > "out/$1"' - {v})
                    cat 'out/a b' 'out/$(id)'; test ! -e sweeps"#;
    desk.prints(script, &["1 <a b> {index}\n1 <$(id)> {index}\n"]).await;
    // Other jobs keep their braces.
    desk.prints("gpuvine run echo {lr}", &["{lr}\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn results_arrive_from_odd_folders_and_from_a_lost_run() {
    let desk = desk().await;
    let odd = "gpuvine wait $(submit --name odd --each m=org/a --each seed=0,1 --out 'out/{m}.pt' \
               sh -c 'mkdir -p out/org; echo {seed} > out/{m}.pt; chmod 555 out/org')";
    desk.prints(&format!("{odd}; cat sweeps/odd/*/out/org/a.pt"), &["\n0\n1\n"]).await;

    let train = "echo {x} | tee old > model; touch -d -1hour old; echo saved; exec sleep 600";
    desk.run(&format!("submit --name lost --each x=7 sh -c '{train}'")).await;
    desk.run("until gpuvine logs lost.0 | grep -q saved; do :; done").await;
    kill_process(supervisor_of(&desk.mesh.nodes[0]), Signal::KILL).unwrap();
    // The latest file may be incomplete, so it is only named.
    let script = "fails gpuvine wait lost; cat sweeps/lost/x=7/old";
    desk.prints(script, &["not copied: sweeps/lost/x=7/model", "\n7\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_rerun_leaves_the_folder_of_a_later_sweep_alone() {
    let desk = desk().await;
    let script = "old=$(submit --name z --each a=1 sh -c 'echo old > m{a}'); gpuvine wait $old
                  rm -r sweeps/z
                  gpuvine wait $(submit --name z --each a=1 sh -c 'echo new > m{a}')
                  gpuvine wait $(gpuvine rerun -q --all $old); cat sweeps/z/*/m1 sweeps/z-2/*/m1";
    desk.prints(script, &["\nnew\nold\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn files_above_the_directory_of_a_run_and_its_links_arrive_and_return() {
    let desk = desk().await;
    let run = "mkdir -p ../m; echo {a} >> ../m/log; ln -sf ../m/log up; ln -sf given in; cat up in";
    let script = format!(
        "mkdir .git sub; : > .git/HEAD; cd sub; echo data > given
         gpuvine wait $(submit --name z --each a=1,2 sh -c '{run}')
         gpuvine wait $(gpuvine rerun -q z.1) || :
         cat sweeps/z/a=1/@project/m/log sweeps/z/a=2/up sweeps/z/a=2/in; test ! -e ../m"
    );
    desk.prints(&script, &["\n1\n2\n2\ndata\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn ls_and_cp_find_a_file_where_its_run_has_written_it() {
    let desk = desk().await;
    let script = "gpuvine wait $(submit --name z --each lr=7,8 sh train.sh {lr} ok)
                  gpuvine ls z.1 runs; gpuvine cp z.1:runs copy; cat copy/log
                  gpuvine cp z.0:sweeps/z/lr=7/runs/log -";
    desk.prints(script, &[" log\n", "\n8 ok\n", "\n7 ok\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn compare_names_only_the_folder_of_its_own_sweep() {
    let desk = desk().await;
    let sweep = "submit --name z --each lr=1,2 sh train.sh {lr}";
    let old = desk.run(sweep).await;
    let script = format!("gpuvine wait z; cd sweeps; gpuvine compare {old}");
    desk.prints(&script, &["its results: /", "/sweeps/z/lr=1\n"]).await;

    desk.run(&format!("rm -r sweeps/z; gpuvine wait $({sweep})")).await;
    assert_eq!(column(&compare(&desk, &old).await, "/results"), json!([null, null]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn compare_says_that_a_job_has_several_trainings() {
    let desk = desk().await;
    let script = "gpuvine run sh -c 'sh train.sh 0.5; sh train.sh 0.7'; gpuvine compare";
    desk.prints(script, &["the steps of loss begin 2 times in one job"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn metrics_with_alike_names_have_their_own_columns() {
    let fit = r#"printf 'step,val_loss_step,val_loss_epoch\n1,0.9,\n2,%s,%s\n' "$1" "$2""#;
    let desk = Desk::new(&[("fit.sh", &format!("{fit} > m$1.csv"))]).await;
    desk.run("gpuvine run sh fit.sh 0.1 0.6; gpuvine run sh fit.sh 0.2 0.5").await;
    let comparison = compare(&desk, "fit.sh").await;
    assert_eq!(column(&comparison, "/values/val_loss_epoch"), json!([0.5, 0.6]));
    assert_eq!(column(&comparison, "/values/val_loss_step"), json!([0.2, 0.1]));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn mistakes_are_refused_with_their_cause() {
    let desk = desk().await;
    for (options, cause) in [
        ("--each lr=0,1,0,01 sh train.sh {lr}", "write decimals with a point"),
        ("--each lr=0.1, 0.2 sh train.sh {lr}", "write the values without spaces"),
        ("--each lr=0.1 0.2 sh train.sh {lr}", "separate values only with commas"),
        ("--each lr=1,2 sh train.sh", "neither the command nor -e has {lr}"),
        ("--each lr=1 --each lr=2 sh train.sh {lr}", "the name is there twice"),
        ("--each a=1..200 --each b=1..200 echo {a} {b}", "more than 20000 combinations"),
        ("--each lr=1,2 --array 0-2 sh train.sh {lr}", "have the indexes 0-1"),
        ("--each lr=1,2 --out ../runs sh train.sh {lr}", "all runs of --each would write there"),
    ] {
        desk.prints(&format!("fails gpuvine run {options}; test ! -e sweeps"), &[cause]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn plain_jobs_are_compared_by_their_arguments_and_their_files() {
    let desk = Desk::new(&[
        ("fit.sh", r#"printf 'step,val_acc,=cmd()\n1,0.9,1\n2,%s,2\n' "$2" > "m$2.csv""#),
        ("old.csv", "step,loss\n1,0.5\n2,0.4\n"),
    ])
    .await;
    desk.run("gpuvine run sh fit.sh --lr 0.7 --tag =1+1; gpuvine run sh fit.sh --lr 0.8").await;
    let comparison = compare(&desk, "fit.sh").await;
    assert_eq!(comparison["metrics"], json!(["val_acc", "=cmd()"]));
    assert_eq!(column(&comparison, "/arguments/lr"), json!(["0.8", "0.7"]));
    assert_eq!(column(&comparison, "/curves/val_acc/source"), json!(["m0.8.csv", "m0.7.csv"]));
    let best = compare(&desk, "fit.sh --best").await;
    assert_eq!(column(&best, "/values/val_acc"), json!([0.9, 0.9]));
    let csv =
        ["run,job,lr,tag,state,step,epoch,val_acc,'=cmd()\n", ",0.7,'=1+1,succeeded,2,,0.7,2"];
    desk.prints("gpuvine compare fit.sh --csv", &csv).await;
    desk.prints("fails gpuvine compare --sort bleu", &["the runs have val_acc, =cmd()"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_running_job_has_its_step_and_loss_only_for_its_user() {
    let nodes =
        [("alpha", "admin", "sim:1xT4-16G"), ("laptop", "ada", "none"), ("other", "bob", "none")];
    let train = "echo 'step 70 loss 0.125'; exec sleep 600";
    let desk = Desk::with_nodes(&nodes, &[("train.sh", train)]).await;
    let id = desk.run("submit sh train.sh").await;
    desk.run("until gpuvine jobs | grep -q 'step 70, loss 0.125'; do :; done").await;
    desk.prints("gpuvine logs train.sh; gpuvine logs sh", &["0.125\nstep 70 loss 0.125\n"]).await;

    let bob = &desk.mesh.nodes[2];
    let listed = text(&gpuvine(bob, &["jobs", "--all"], b"").await.stdout);
    assert!(listed.contains(id.trim()) && !listed.contains("loss"), "{listed}");
    let refused = gpuvine(bob, &["compare", id.trim()], b"").await;
    assert_eq!((code(&refused) != 0, text(&refused.stdout)), (true, String::new()));
    desk.mesh.stop().await.unwrap();
}
