//! A yes covers what its question has listed. The code's names are the evidence for further paths,
//! and for variables.

use crate::support::desk::Desk;
use crate::support::window::Window;

const RUN: &str = "gpuvine run sh train.sh";

/// The node is on the same machine, so the job must not run before its input has changed there.
const RUN_AFTER_CHANGE: &str = r#"held() {
    job=$(gpuvine submit -H --auto "$@"); find ../datasets -name '*.csv' -exec truncate -s 0 {} +
    gpuvine release $job; gpuvine wait $job; gpuvine logs $job
}"#;

#[deadline::test]
async fn a_further_ignored_path_needs_a_mention_and_its_own_yes() {
    let script = "cat */*.csv extra.cfg; true\n";
    let ignored = "data/\nnotes/\nlabels/\n*.cfg\n";
    let files = [(".gitignore", ignored), ("data/a.csv", "pixels\n"), ("train.sh", script)];
    let desk = Desk::new(&files).await;
    let mut window = Window::open(&desk).await;

    let question = window.question_of(RUN).await;
    assert!(
        question.contains("later jobs of this project get data/ (7 B), and write"),
        "{question}"
    );
    assert!(window.run("").await.contains("pixels"));

    desk.run("mkdir notes; echo salary > notes/salaries.csv; echo more > data/b.csv").await;
    let shown = window.run(RUN).await;
    assert!(shown.contains("pixels\nmore\n") && !shown.contains("salary"), "{shown}");

    desk.run("mkdir labels; echo cats > labels/a.csv; echo 'ls labels/' >> train.sh").await;
    desk.prints("gpuvine run -q sh train.sh || true", &["the job runs without labels/"]).await;
    let question = window.question_of(RUN).await;
    assert!(question.ends_with("of this project get labels/ (5 B)? [Y/n]"), "{question}");
    assert!(window.run("y").await.contains("cats"));

    desk.run("echo setting > extra.cfg").await;
    assert!(window.question_of(RUN).await.contains("get extra.cfg (8 B)?"));
    for shown in [window.run("n").await, window.run(RUN).await] {
        assert!(shown.contains("cats") && !shown.contains("setting"), "{shown}");
    }
    desk.prints("gpuvine run --auto sh train.sh", &["salary", "setting"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn exported_variables_that_the_code_names_are_offered_or_named() {
    let script = r#"echo "lr ${LR:-default}"; sh ./more.sh; env | grep -c OTHE[R]; true"#;
    let files = [("train.sh", script), ("more.sh", r#"echo "key [$WANDB_API_KEY] in $HOME""#)];
    let desk = Desk::new(&files).await;
    let mut window = Window::open(&desk).await;
    window.run("export LR=3e-5 OTHER=1 WANDB_API_KEY=dummy").await;

    let shown = window.run("gpuvine run -q sh train.sh | cat").await;
    assert!(shown.contains("lr default") && shown.contains("does not get LR, "), "{shown}");
    let question = window.question_of(RUN).await;
    assert!(question.contains("get your variable LR, and write"), "{question}");
    for shown in [window.run("").await, window.run("gpuvine run --auto sh train.sh").await] {
        assert!(shown.contains("lr 3e-5\nkey []") && shown.contains("\n0\n"), "{shown}");
        let advice = "-e WANDB_API_KEY, or for all jobs `gpuvine secret set WANDB_API_KEY`";
        assert!(shown.contains(advice), "{shown}");
    }
    assert!(window.run("gpuvine run -e LR=1 sh train.sh").await.contains("lr 1\n"));

    let shown = window.run("TEMP=0.7 RANK=8 gpuvine run --auto sh -c 'echo [$TEMP$RANK]'").await;
    assert!(shown.contains("[0.7]") && shown.contains("does not get RANK, "), "{shown}");

    let shown = window.run("gpuvine run -J a sh train.sh; env -u LR gpuvine rerun a").await;
    assert!(shown.contains("variables in your shell differ from those of job"), "{shown}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_hint_names_the_variable_that_a_job_has_lacked() {
    if crate::support::lacks("python3") {
        return;
    }
    let script = "import os, model\nprint(os.getenv('LOGDIR'), os.environ['WANDB_API_KEY'])";
    let desk = Desk::new(&[("train.py", script), ("src/model.py", "")]).await;
    let export = "export PYTHONPATH=$PWD/src:/elsewhere LOGDIR=logs WANDB_API_KEY=dummy";

    let run = format!("{export}; fails gpuvine run python3 train.py");
    desk.prints(&run, &["you have exported PYTHONPATH, but the job did not get it"]).await;
    let run = format!("{export}; fails gpuvine run --auto -J a python3 train.py; gpuvine why a");
    desk.prints(&run, &["you have exported WANDB_API_KEY, but the job did not get it"]).await;
    desk.prints(&format!("{export}; gpuvine rerun a -e WANDB_API_KEY"), &["logs dummy"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_gets_the_outside_paths_that_a_configuration_names() {
    let files = [
        ("train.sh", "cat ../datasets/$(sed -n 's/^name: //p' $2)/*/a.csv"),
        ("conf/mine.yaml", "name: mine\npath: ../../datasets/mine  # beside the project\n"),
        ("../datasets/mine/images/a.csv", "pixels\n"),
        ("../datasets/mine/labels/a.csv", "cats\n"),
    ];
    let desk = Desk::new(&files).await;
    let script = format!("{RUN_AFTER_CHANGE}\nheld -- sh train.sh --data conf/mine.yaml");
    desk.prints(&script, &["pixels\ncats\n"]).await;

    let beside = "cd ../datasets/mine; echo dogs > labels/a.csv
        printf 'name: mine\\ntrain: images\\n' > data.yaml; cd ../../project";
    let script = format!(
        "{beside}\n{RUN_AFTER_CHANGE}\nheld -- sh train.sh --data ../datasets/mine/data.yaml"
    );
    desk.prints(&script, &["dogs\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_compiled_program_is_offered_with_its_data() {
    let ignored = "/train\nbuild/\ndata/\n";
    let files =
        [(".gitignore", ignored), ("data/a.bin", "tokens\n"), ("run.sh", "build/train data/*")];
    let desk = Desk::new(&files).await;
    desk.run("mkdir build; cp /bin/cat train; cp train build; echo object > build/train.o").await;
    let mut window = Window::open(&desk).await;

    assert!(window.question_of("gpuvine run ./train data/a.bin").await.contains("data/, train ("));
    assert!(window.run("").await.contains("tokens"));
    assert!(window.question_of("gpuvine run sh run.sh").await.contains("get build/ ("));
    assert!(window.run("").await.contains("tokens"));
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_small_file_without_an_extension_is_sent_if_a_script_names_it() {
    let files = [(".gitignore", "text8\n"), ("text8", "words\n"), ("train.sh", "cat text8")];
    let desk = Desk::new(&files).await;
    desk.prints("gpuvine run --auto sh train.sh", &["words\n"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_edit_of_a_large_project_is_noticed_despite_the_cache() {
    let names: Vec<String> = (0..30).map(|number| format!("part{number}.sh")).collect();
    let script = names.iter().map(|name| format!(". ./{name}\n")).collect::<String>();
    let parts = names.iter().map(|name| (name.as_str(), "true\n"));
    let desk = Desk::new(&Vec::from_iter(parts.chain([("train.sh", script.as_str())]))).await;

    let run = "export LR=3; gpuvine run --auto sh train.sh";
    desk.run(&format!("{run}; {run}")).await;
    desk.prints(&format!("echo 'echo lr $LR' > part29.sh; {run}"), &["lr 3"]).await;
    desk.mesh.stop().await.unwrap();
}
