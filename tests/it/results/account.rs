//! Each file that a job leaves is here, or it is named and `gpuvine pull` brings it.

use std::fs;

use super::{gpuvine, read};
use crate::files::inference::outside::{give_to_user, users_project};
use crate::files::inference::question::in_terminal;
use crate::security::isolation::each_kind;
use crate::support::desk::Desk;
use crate::support::{code, lacks, mesh, text};

#[deadline::test]
async fn files_in_dist_and_build_arrive_and_code_there_is_named() {
    let script = "mkdir -p dist build; echo 1 | tee dist/model.bin build/table.csv build/a.o";
    let desk = Desk::new(&[("train.sh", script)]).await;
    for options in ["", "--auto"] {
        let run =
            format!("gpuvine run -q {options} sh train.sh; rm dist/model.bin build/table.csv");
        desk.prints(&run, &["left on the node: build/a.o (hidden, or code)"]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn clean_leaves_the_only_copy_and_each_view_names_it() {
    let script = "echo 1 > made.py; mv notes.txt notes.py; echo 1 > a.log";
    let desk = Desk::new(&[("train.sh", script), ("notes.txt", "mine")]).await;
    desk.run("gpuvine run -J a --auto sh train.sh; submit -J b sh train.sh").await;
    let line = "left on the node: made.py, notes.py (hidden, or code)";
    assert_eq!(desk.run("gpuvine wait -q a b").await.matches(line).count(), 2);
    for view in ["show a", "show b", "jobs"] {
        desk.prints(&format!("gpuvine {view}"), &[line]).await;
    }

    desk.prints("cat notes.txt; gpuvine clean", &["mine", "may be your only copy"]).await;
    desk.prints("gpuvine show a", &["deleted only in the job: notes.txt"]).await;
    desk.prints("gpuvine pull a; cat notes.py; test ! -e notes.txt", &["mine"]).await;
    assert!(
        !desk.run("gpuvine pull b; gpuvine show a; gpuvine wait a b").await.contains("left on")
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn build_files_and_lists_of_packages_wait_for_pull() {
    let names = ["CMakeLists.txt", "kernel.cxx", "../other/requirements.txt"];
    let script = format!("echo job | tee {}", names.join(" ").replace("../other", "$2"));
    let desk = Desk::new(&[("train.sh", &script), (names[0], "mine"), (names[1], "mine")]).await;
    let run = "mkdir ../other; gpuvine run -J a --auto sh train.sh --out-dir ../other";
    desk.prints(run, &["other/requirements.txt, CMakeLists.txt, kernel.cxx (hidden, or code)"])
        .await;
    assert_eq!(desk.run("cat CMake* kernel*; ls ../other").await, "minemine");

    desk.run("gpuvine pull a").await;
    assert_eq!(names.map(|name| read(desk.folder.join(name))), ["job\n"; 3]);
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn what_a_job_changes_in_inferred_data_comes_back() {
    each_kind(async |mesh| {
        let script = "set -e; echo new > data/new.csv; mv notes.txt data/; rm data/1.png
            rm -r data/cache; mkdir data/cache; echo new > data/cache/b
            mv data/4.png data/moved.png; echo new > data/next
            mv data/next data/2.png; echo new > $2/clean.csv";
        let root = users_project(mesh, script);
        let outside = crate::files::project(mesh, "datasets", &[("raw.csv", "raw")]);
        fs::create_dir_all(root.join("data/cache")).unwrap();
        for (path, text) in [(".gitignore", "data/"), ("notes.txt", "mine"), ("data/cache/a", "")] {
            fs::write(root.join(path), text).unwrap();
        }
        for number in 0..2_001 {
            fs::write(root.join(format!("data/{number}.png")), "old").unwrap();
        }
        give_to_user(mesh, &root);
        give_to_user(mesh, &outside);

        let line = format!("run -G0 --auto sh train.sh --data-dir {}", outside.display());
        let output = gpuvine(&mesh.nodes[0], &root, &line.split(' ').collect::<Vec<_>>()).await;
        let told = text(&output.stderr);
        // Without overlays, data is read-only.
        if !told.contains("Read-only file system") {
            let files = ["new.csv", "notes.txt", "2.png", "moved.png"]
                .map(|it| read(root.join("data").join(it)));
            assert_eq!(files, ["new\n", "mine", "new\n", "old"], "{told}");
            assert_eq!(
                crate::files::files_in(&root.join("data/cache")),
                [root.join("data/cache/b")]
            );
            assert_eq!(read(outside.join("clean.csv")), "new\n", "{told}");
            assert!(
                !root.join("data/1.png").exists() && !root.join("notes.txt").exists(),
                "{told}"
            );
        }
    })
    .await;
}

#[deadline::test]
async fn a_model_in_tmp_that_no_argument_names_is_kept() {
    each_kind(async |mesh| {
        let root = users_project(mesh, "mkdir /tmp/run-$$; echo 1 > /tmp/run-$$/model.pt");
        let alpha = &mesh.nodes[0];
        let output = gpuvine(alpha, &root, &["run", "-qG0", "-Ja", "sh", "train.sh"]).await;
        let told = text(&output.stderr);
        assert!(told.contains("model.pt (written outside of the project)"), "{told}");

        assert_eq!(code(&gpuvine(alpha, &root, &["pull", "--all", "a"]).await), 0);
        let kept = crate::files::files_in(&root.join("job-tmp"));
        assert_eq!(kept.iter().map(read).collect::<Vec<_>>(), ["1\n"]);
    })
    .await;
}

#[deadline::test]
async fn a_shell_that_has_changed_a_notebook_offers_it() {
    if lacks("script") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = super::project(&mesh, &[("a.ipynb", "old"), ("save.sh", "echo new > a.ipynb")]);
    let shown = in_terminal(&mesh.nodes[0], &root, "run -G0 --tty sh save.sh", "\n").await;
    assert!(shown.contains("a.ipynb (would replace your files)"), "{shown}");
    assert_eq!(read(root.join("a.ipynb")), "new\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_model_of_a_local_trial_leads_to_the_question() {
    if lacks("script") {
        return;
    }
    let mesh = mesh(&[("alpha", "none")]).await;
    let root = super::project(&mesh, &[("model.pt", "trial"), ("train.sh", "echo job > model.pt")]);
    let shown = in_terminal(&mesh.nodes[0], &root, "run -G0 sh train.sh", "\n").await;
    assert_eq!(read(root.join("model.pt")), "job\n", "{shown}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_limit_that_leaves_out_an_addition_is_named() {
    let desk = Desk::new(&[("train.sh", "")]).await;
    let run = "mkdir ../outs; gpuvine run --auto sh train.sh $(seq -f '--out-dir ../outs/%g' 9)";
    desk.prints(run, &["runs without ../outs/9: gpuvine adds at most 8 outside paths"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_result_stays_here_if_the_job_has_renamed_it_to_source_code() {
    let script = "echo 1 > draft.txt; echo 2 > scratch.txt
        until [ -e go ]; do sleep 0.1; done; mv draft.txt gen.py; rm scratch.txt";
    let desk = Desk::new(&[("train.sh", script)]).await;
    let run = "gpuvine submit -J a --auto sh train.sh
        until [ -e draft.txt ] && [ -e scratch.txt ]; do sleep 0.1; done
        gpuvine cp train.sh a:go; gpuvine wait a";
    desk.prints(run, &["left on the node: gen.py"]).await;
    assert_eq!(desk.run("ls *.txt").await, "draft.txt\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_result_stays_here_if_the_job_has_packed_it_into_a_wheel() {
    let script = "echo 1 > draft.txt
        until [ -e go ]; do sleep 0.1; done; tar -cf model.whl draft.txt; rm draft.txt";
    let desk = Desk::new(&[("train.sh", script)]).await;
    let run = "gpuvine submit -J a --auto sh train.sh; until [ -e draft.txt ]; do sleep 0.1; done
        gpuvine cp train.sh a:go; gpuvine wait a";
    desk.prints(run, &["left on the node: model.whl"]).await;
    assert_eq!(desk.run("ls *.txt").await, "draft.txt\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_input_is_sent_although_it_equals_a_result_of_another_project() {
    let desk = Desk::new(&[]).await;
    let jobs = "gpuvine run -q sh -c 'echo cat > labels.txt'
        mkdir ../other; cd ../other; echo cat > labels.txt; gpuvine run -q cat labels.txt";
    assert_eq!(desk.run(jobs).await, "cat\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn wait_does_not_offer_the_files_of_a_plain_job_that_have_arrived() {
    let desk = Desk::new(&[]).await;
    let told = desk.run("submit -J a sh -c 'echo 1 > r.csv'; gpuvine wait a; cat r.csv").await;
    assert!(told.contains("received 1 file") && !told.contains("gpuvine pull"), "{told}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_failed_job_does_not_mix_the_files_of_a_split_model() {
    let desk = Desk::new(&[]).await;
    let jobs = "mkdir runs; for n in 1 2; do echo old > runs/model-$n-of-2.safetensors; done
        fails gpuvine run -q --out runs sh -c 'echo new > runs/model-1-of-2.safetensors; exit 1'";
    desk.run(jobs).await;
    assert_eq!(desk.run("cat runs/*.safetensors runs/*.job-*").await, "old\nold\nnew\n");
    desk.mesh.stop().await.unwrap();
}

/// The job `a` saves when its `run` is killed, and exits with 0. Nothing downloads its results.
const ABANDON: &str = r#"mkfifo ../out
    gpuvine run -q -J a --out runs sh -c "trap 'mkdir runs; echo 1 > runs/x; exit 0' TERM
        echo; sleep 600 & wait" > ../out &
    read started < ../out; kill -9 $!"#;

#[deadline::test]
async fn wait_fails_without_the_results_of_a_cancelled_job_that_has_exited_with_0() {
    let desk = Desk::new(&[]).await;
    desk.run(ABANDON).await;
    desk.prints("fails gpuvine wait a", &["cancelled: exit code 0", "gpuvine pull"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_node_hears_after_its_restart_that_results_have_arrived() {
    if lacks("curl") {
        return;
    }
    let mut desk = Desk::new(&[]).await;
    desk.run(ABANDON).await;
    let id = desk.run("gpuvine wait a 2>/dev/null | cut -d ' ' -f 1").await;
    desk.prints("gpuvine disk", &["undelivered"]).await;
    desk.mesh.nodes[0].kill().await.unwrap();

    let confirmation = serde_json::json!({ "ids": [id.trim()], "node": "alpha" });
    desk.run(&format!(
        "curl -sf --unix-socket $GPUVINE_DIR/gpuvine.sock -d '{confirmation}' \
         localhost/v1/disk/delivered"
    ))
    .await;

    desk.mesh.nodes[0].start(None).await.unwrap();
    desk.run("until gpuvine disk | grep -q ' delivered'; do sleep 0.1; done").await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_downloaded_program_follows_its_renaming_and_a_new_one_stays_on_its_node() {
    let script = "mv bin/old bin/new; echo other > bin/other; chmod +x bin/other";
    let desk = Desk::new(&[("make.sh", "mkdir bin; echo 1 > bin/old; chmod +x bin/old")]).await;
    desk.run(&format!("gpuvine run -q --out bin sh make.sh; echo '{script}' > move.sh")).await;
    desk.prints("gpuvine run -q --auto sh move.sh", &["left on the node: bin/other"]).await;
    assert_eq!(desk.run("test -x bin/new; test ! -e bin/other; cat bin/new").await, "1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn only_results_that_a_job_does_not_inherit_are_named_as_missing() {
    let desk = Desk::new(&[("write.sh", "echo 1 > $1")]).await;
    let jobs =
        "gpuvine run -q -J a sh write.sh a.csv; gpuvine run -q -J b --after a sh write.sh b.csv
        gpuvine run -q -J c sh write.sh c.csv";
    desk.run(jobs).await;
    let run = "gpuvine run --after b sh -c 'cat a.csv b.csv'";
    desk.prints(run, &["the job runs without c.csv; to add"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_daemon_whose_directory_is_relative_downloads_results() {
    let desk = Desk::new(&[]).await;
    let script = "cd ..; unset GPUVINE_SOCKET; export GPUVINE_DIR=$PWD/own; gpuvine init
        gpuvine --dir own up --no-mdns --listen /ip4/127.0.0.1/tcp/0 --gpus sim:1xT4-16G >log 2>&1 &
        trap 'gpuvine leave; wait' EXIT; until gpuvine status; do sleep 0.1; done
        cd project; submit -J a --out model touch model; gpuvine wait a; test -e model";
    desk.run(script).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_ignored_result_that_the_user_has_edited_follows_only_its_own_job() {
    let desk = Desk::new(&[(".gpuvineignore", "*.json\n")]).await;
    let jobs = "gpuvine run -q -J old --out . sh -c 'echo template > login.json'
        echo private > login.json
        gpuvine run -q -J new --out . sh -c 'echo 1 > result.json'; echo edited > result.json";
    desk.run(jobs).await;
    let next = "gpuvine run -q --after new sh -c 'cat *.json' 2>/dev/null";
    assert_eq!(desk.run(next).await, "edited\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_edited_result_that_another_job_has_written_last_is_named() {
    let desk = Desk::new(&[(".gpuvineignore", "*.json\n")]).await;
    let jobs = "gpuvine run -q -J first --out . sh -c 'echo 1 > result.json'
        gpuvine run -q -J other --out . sh -c 'echo 2 > result.json'; echo edited > result.json";
    desk.run(jobs).await;
    desk.prints("gpuvine run --after first true", &["you have edited result.json after"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_copy_of_a_project_knows_its_results_whatever_was_added_to_it() {
    let desk = Desk::new(&[(".gpuvineignore", "work/\n")]).await;
    let first = "mkdir work; submit -J a --out-shared work sh -c 'echo 1 > work/model'
        gpuvine wait a; gpuvine run -q sh -c 'echo old > r.txt'; cp -r . ../copy
        (cd ../copy; touch a.py b.py c.py d.py); mkdir ../other; echo mine > ../other/r.txt";
    desk.run(first).await;

    let replace = "gpuvine run -q sh -c 'echo new > r.txt' 2>/dev/null; cat r.txt";
    assert_eq!(desk.run(&format!("cd ../other; {replace}")).await, "mine\n");
    assert_eq!(desk.run(&format!("cd ../copy; {replace}")).await, "new\n");
    let shared = "cd ../copy; touch work/notes; gpuvine run -q -J b --out . touch b.txt
        gpuvine run -q --after b cat work/model";
    assert_eq!(desk.run(shared).await, "1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_the_index_of_a_shared_path_its_ignored_results_are_named() {
    let desk = Desk::new(&[(".gpuvineignore", "work/\n")]).await;
    let first = "mkdir work; submit -J a --out-shared work touch work/model; gpuvine wait a
        rm \"$XDG_STATE_HOME\"/gpuvine-results/*.shared";
    desk.run(first).await;
    let told = desk.run("gpuvine run --after a true 2>&1").await;
    assert!(told.contains("this machine has no list of those results"), "{told}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_ignored_file_of_the_user_is_no_result_of_a_job_whenever_it_was_written() {
    let desk = Desk::new(&[(".gpuvineignore", "work/\n")]).await;
    let first = "mkdir work; echo 1 > work/before
        submit -J a --out-shared work touch work/model; gpuvine wait a; echo 2 > work/after";
    desk.run(first).await;
    assert_eq!(desk.run("gpuvine run -q --after a ls work 2>/dev/null").await, "model\n");
    desk.mesh.stop().await.unwrap();
}
