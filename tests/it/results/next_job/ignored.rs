//! `--auto` sends the results that git ignores, or names them, also after their index was deleted.

use rustix::fs::{XattrFlags, setxattr};

use super::FORGET;
use crate::support::desk::Desk;
use crate::support::skipped;

/// Removes the index and the records of the submissions.
const FORGET_ALL: &str = "rm -r ${XDG_STATE_HOME:-~/.local/state}/gpuvine-*";

#[deadline::test]
async fn without_the_index_ignored_results_go_to_the_next_job_and_other_ignored_files_do_not() {
    let files = [
        (".gitignore", "dist/"),
        ("write.sh", "mkdir dist; date > dist/model"),
        ("list.sh", "ls di*"),
    ];
    for first in ["--out dist", "--auto", ""] {
        let desk = Desk::new(&files).await;
        desk.run(&format!("gpuvine run {first} sh write.sh; date > dist/mine; {FORGET}")).await;
        for _ in 0..2 {
            assert_eq!(desk.run("gpuvine run -q --auto sh list.sh").await, "model\n", "{first}");
        }
        desk.mesh.stop().await.unwrap();
    }
}

/// A project whose job `write.sh` writes into an ignored folder that no rule infers.
const IGNORED_RESULTS: [(&str, &str); 3] = [
    (".gitignore", "dist/\nprivate/"),
    ("write.sh", "mkdir -p dist; date > dist/model"),
    ("list.sh", "ls di*/* pri*/* 2>&-; true"),
];

const UNLISTED: &str = "the job starts without the ignored files in dist/, which earlier jobs may";

#[deadline::test]
async fn each_job_names_the_ignored_results_that_neither_the_index_nor_a_node_lists() {
    for first in ["--out dist", "--auto", ""] {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        desk.run(&format!(
            "gpuvine run -J a {first} sh write.sh; gpuvine clean -y a; {FORGET}
            gpuvine run --fresh --out other true; gpuvine run --out other true
            mkdir private; date > private/notes"
        ))
        .await;
        for _ in 0..2 {
            let told = desk.run("gpuvine run -q --auto sh list.sh").await;
            assert!(told.contains(UNLISTED) && told.lines().count() == 1, "{first}: {told}");
        }
        assert_eq!(desk.run("gpuvine run -q --out dist sh list.sh").await, "dist/model\n");
        assert_eq!(desk.run("rm -r dist; gpuvine run -q --auto sh list.sh").await, "");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn the_ignored_results_of_a_job_before_many_others_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "gpuvine run -J a sh write.sh; gpuvine clean -y a; mkdir ../other; cd ../other
        seq 32 | xargs -P 4 -n 1 gpuvine run -q --gpus 0 --no-upload true; {FORGET}"
    );
    desk.run(&run).await;
    let copy = "cp -a . ../copy; cd ../copy";
    for before in [copy, "true", FORGET_ALL] {
        desk.prints(&format!("{before}; gpuvine run -q --auto sh list.sh"), &[UNLISTED]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_ignored_results_of_a_job_that_the_daemon_does_not_know_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let other_daemon = desk.mesh.nodes[0].dir.display();
    desk.run(&format!("GPUVINE_DIR={other_daemon} gpuvine run sh write.sh; {FORGET}")).await;
    desk.prints("gpuvine run -q --auto sh list.sh", &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_ignored_results_of_a_project_that_was_renamed_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "cp -r . ../old; cd ../old; gpuvine run sh write.sh; {FORGET}
        mv ../old ../new; cd -P ../new; gpuvine run -q --auto sh list.sh"
    );
    desk.prints(&run, &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_the_index_the_pulled_files_of_a_job_without_a_project_are_sent_or_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    desk.run("gpuvine run -J a --no-upload sh -c \"$(cat write.sh)\"; gpuvine pull a").await;
    let next = format!("{FORGET}; gpuvine run -q --auto sh list.sh");
    assert_eq!(desk.run(&next).await, "dist/model\n");
    desk.prints(&format!("gpuvine clean -y a; {next}"), &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

/// Pulls a job of another project. Nothing connects this directory with that job.
const PULL_OTHER: &str = "mkdir ../other; cp write.sh ../other
    (cd ../other; gpuvine run -J a --out dist sh write.sh); gpuvine pull a --to .";

#[deadline::test]
async fn the_first_job_without_the_index_names_again_what_is_left_out() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let left_out = "dist/ (.gitignore)";
    desk.prints(&format!("{PULL_OTHER}; gpuvine run sh list.sh"), &[left_out]).await;
    let told = desk.run("gpuvine run sh list.sh").await;
    assert!(!told.contains(left_out), "{told}");

    // The second of these jobs differs from the first only by its index.
    for _ in 0..2 {
        desk.prints(&format!("{FORGET}; gpuvine run --auto sh list.sh"), &[left_out]).await;
    }
    desk.mesh.stop().await.unwrap();
}

/// `cp -r` drops the extended attributes.
const IN_PLAIN_COPY: &str = "cp -r . ../copy; cd ../copy";

#[deadline::test]
async fn without_the_index_the_pulled_results_of_another_project_are_named_in_a_plain_copy() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!("{PULL_OTHER}; {IN_PLAIN_COPY}; {FORGET}; gpuvine run -q --auto sh list.sh");
    desk.prints(&run, &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_any_state_the_results_in_a_plain_copy_of_a_repository_are_named() {
    for get in [PULL_OTHER, "gpuvine run -J a sh write.sh"] {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        // The original is gone, as if the copy were on another machine.
        let run = format!(
            "mkdir .git; touch .git/HEAD; {get}; gpuvine clean -y a; {IN_PLAIN_COPY}
            rm -r ../project; {FORGET_ALL}; gpuvine run -q --auto sh list.sh"
        );
        desk.prints(&run, &[UNLISTED]).await;
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_plain_copy_passes_on_the_results_of_a_project_that_many_others_have_followed() {
    for get in [PULL_OTHER, "gpuvine run sh write.sh"] {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        desk.run(&format!(
            "{get}; date > dist/mine
            for n in $(seq 9); do mkdir ../$n; (cd ../$n; gpuvine run -G0 --out $n touch $n); done"
        ))
        .await;
        let printed = desk.run(&format!("{IN_PLAIN_COPY}; gpuvine run -q --auto sh list.sh")).await;
        assert_eq!(printed, "dist/model\n", "{get}");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_pull_into_a_copy_or_a_renamed_project_keeps_its_earlier_results() {
    for change in [IN_PLAIN_COPY, "mv ../project ../new; cd -P ../new"] {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        let run = format!(
            "{{ gpuvine run sh write.sh; mkdir ../other
            (cd ../other; gpuvine run -J a --out new touch new)
            {change}; gpuvine pull a --to .; }} > /dev/null 2>&1
            gpuvine run -q --auto sh list.sh"
        );
        let printed = desk.run(&run).await;
        assert_eq!(printed, "dist/model\n", "{change}");
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_copy_passes_on_the_links_among_its_results_and_no_link_of_the_user() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "gpuvine run --out dist sh -c 'sh write.sh; ln -s model dist/last; printf 12 > dist/old'
        {IN_PLAIN_COPY}; printf 34 > ab; ln -sf ../ab dist/old"
    );
    desk.run(&run).await;
    let printed = desk.run("cd ../copy; gpuvine run -q --auto sh list.sh").await;
    assert_eq!(printed, "dist/last\ndist/model\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_copy_whose_files_have_older_times_is_not_said_to_lack_results() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    desk.run("gpuvine run --auto sh write.sh").await;
    let run = format!(
        "{IN_PLAIN_COPY}; touch -t 200001010000 dist/model; gpuvine run -q --auto sh list.sh"
    );
    assert_eq!(desk.run(&run).await, "dist/model\n");
    desk.mesh.stop().await.unwrap();
}

/// A project whose file system can keep marks. If there is none, the test is reported as skipped.
async fn desk_with_marks() -> Option<Desk> {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    if setxattr(desk.mesh.root(), "user.test", b"", XattrFlags::empty()).is_ok() {
        return Some(desk);
    }
    skipped("a test of marks: the temporary directory has no extended attributes");
    desk.mesh.stop().await.unwrap();
    None
}

#[deadline::test]
async fn without_any_state_the_pulled_results_of_another_project_are_named() {
    let Some(desk) = desk_with_marks().await else { return };
    let next = "gpuvine run -q --auto sh list.sh";
    desk.run(&format!("gpuvine run --out own touch own; {PULL_OTHER}")).await;
    assert_eq!(desk.run(next).await, "dist/model\n");

    for before in [FORGET, "true", FORGET_ALL, "cp -a . ../copy; cd ../copy"] {
        desk.prints(&format!("{before}; {next}"), &[UNLISTED]).await;
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn without_any_state_the_results_of_a_job_that_the_daemon_does_not_know_are_named() {
    for first in ["run --out dist", "run", "submit -J a"] {
        let Some(desk) = desk_with_marks().await else { return };
        let other_daemon = desk.mesh.nodes[0].dir.display();
        desk.run(&format!(
            "export GPUVINE_DIR={other_daemon}; gpuvine {first} sh write.sh
            until test -e dist/model; do gpuvine wait a; done"
        ))
        .await;
        desk.prints(&format!("{FORGET_ALL}; gpuvine run -q --auto sh list.sh"), &[UNLISTED]).await;
        desk.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_copy_or_a_new_name_of_a_project_casts_no_doubt_on_its_ignored_files() {
    let Some(desk) = desk_with_marks().await else { return };
    desk.run("mkdir .git; touch .git/HEAD").await;
    desk.run(&format!("gpuvine run --out own touch own; {PULL_OTHER}; date > dist/mine")).await;
    let changes = [
        "cp -a . ../copy; cd ../copy",
        "mv ../copy ../renamed; cd ../renamed",
        "cp -a ../renamed ../second; cd ../second",
        "cp -r ../second ../plain; cd ../plain",
        "cp -al . ../linked; cd ../linked",
    ];
    for change in changes {
        let printed = desk.run(&format!("{change}; gpuvine run -q --auto sh list.sh")).await;
        assert_eq!(printed, "dist/model\n", "{change}");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn ignored_results_that_are_only_links_are_named() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    let run = format!(
        "gpuvine run -J a --out . sh -c 'mkdir dist; ln -s ../list.sh dist/best'
        gpuvine clean -y a; test -L dist/best; {FORGET}; gpuvine run -q --auto sh list.sh"
    );
    desk.prints(&run, &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_ignored_folder_is_called_left_out_only_if_it_has_more_than_results() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    desk.run("gpuvine run --out dist sh write.sh").await;
    let told = desk.run("gpuvine run --auto sh list.sh").await;
    assert!(told.contains("dist/model") && !told.contains("left out"), "{told}");

    desk.prints("date > dist/mine; gpuvine run --auto sh list.sh", &["dist/ (.gitignore)"]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn an_intact_index_casts_no_doubt_on_ignored_files() {
    let desk = Desk::new(&IGNORED_RESULTS).await;
    // Neither job brings a file, and their node cannot say so afterwards.
    let run = "gpuvine run -J a --no-upload touch file
        gpuvine run -J b sh -c 'mkdir __pycache__; touch __pycache__/a.pyc'
        gpuvine clean -y a b; sh write.sh";
    desk.run(run).await;
    assert_eq!(desk.run("gpuvine run -q --auto sh list.sh").await, "");
    desk.prints(&format!("{FORGET}; gpuvine run -q --auto sh list.sh"), &[UNLISTED]).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_deleted_index_is_rebuilt_also_if_another_job_has_begun_the_new_one() {
    let begin = [
        "gpuvine run --fresh --out other true".to_owned(),
        "gpuvine run --out other true".to_owned(),
        format!(
            "gpuvine submit -J b --hold --out other touch other; {FORGET}
            gpuvine release b; gpuvine wait b"
        ),
        IN_PLAIN_COPY.to_owned(),
    ];
    for begin in begin {
        let desk = Desk::new(&IGNORED_RESULTS).await;
        let run = format!(
            "gpuvine run -q sh write.sh; {FORGET}; {{ {begin}; }} > /dev/null 2>&1
            gpuvine run -q --auto sh list.sh"
        );
        assert_eq!(desk.run(&run).await.lines().last(), Some("dist/model"), "{begin}");
        desk.mesh.stop().await.unwrap();
    }
}
