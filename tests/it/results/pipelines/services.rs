//! A service never continues with other data than it has stored.

use super::{Desk, has};
use crate::support::{on_all_nodes, skipped};

/// A server that adds a line to its data at each start.
const SERVER: [(&str, &str); 2] = [
    ("db.sh", "mkdir -p pg; echo row >>pg/rows; exec python3 -m http.server -b 127.0.0.1 $PORT"),
    (
        "rows.py",
        "import os, urllib.request
address = 'http://' + os.environ['GPUVINE_SERVICE_DB'].split('//')[-1] + '/pg/rows'
print(len(urllib.request.urlopen(address).readlines()), 'rows')",
    ),
];

const SERVE: &str = "gpuvine serve -q --name db -G0";
const ROWS: &str = "gpuvine run -q -G0 --service db -- python3 rows.py";

/// Starts the service, and waits until its node has the data and no replica.
async fn asleep() -> Option<Desk> {
    let desk = Desk::with_python(&SERVER).await?;
    desk.run(&format!(
        "{SERVE} --idle 1s --out-shared pg -- sh db.sh
        until gpuvine disk | grep -q 'shared pg.*undelivered results, a job needs them'; do
            sleep 0.1
        done"
    ))
    .await;
    Some(desk)
}

#[deadline::test]
async fn a_sleeping_service_keeps_its_data_after_a_backup_and_clean() {
    let Some(desk) = asleep().await else { return };
    assert_eq!(
        desk.run("gpuvine pull db --to ../copy >/dev/null 2>&1; cat ../copy/pg/*").await,
        "row\n"
    );
    // Commands of 0.2.0 tell the node that the user has the data.
    desk.run("for it in ../*/tasks/caches/live-*; do touch $it/delivered; done").await;
    has(
        &desk.run("gpuvine clean").await,
        "kept the files that your unfinished jobs and services need",
    );
    has(&desk.ends(2, "gpuvine clean --all").await, "unfinished jobs need some of them");
    assert_eq!(desk.run(ROWS).await, "2 rows\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_service_does_not_wake_without_data_that_was_removed() {
    let Some(desk) = asleep().await else { return };
    desk.run("gpuvine clean --all --yes").await;
    desk.run(
        "gpuvine submit -G0 -J caller --service db -- python3 rows.py
        until gpuvine services | grep -q 'has removed the shared pg'; do sleep 0.1; done
        gpuvine cancel caller; test ! -e ../*/tasks/caches/live-*",
    )
    .await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_update_continues_with_the_data_or_is_refused() {
    if !on_all_nodes("python3") {
        return skipped("a test of a service: it needs python3 in /usr/local/bin or /usr/bin");
    }
    let desk = Desk::with_desktop(&SERVER).await;
    let update = |options: &str| format!("{SERVE} {options} -- sh db.sh >/dev/null");
    desk.run(&update("-w alpha --out-shared pg")).await;
    let elsewhere = format!("cp -r . ../other; cd ../other; {}", update("--out-shared pg"));
    let listed = "until gpuvine services | grep -q ready; do sleep 0.1; done";
    let on_desktop = desk.on_desktop(&format!("{listed}; {}", update("--out-shared pg")));
    let options = ["", "--out-shared logs", "--out-shared pg/base", "--out-shared pg -w beta"];
    for script in options.map(update).into_iter().chain([elsewhere, on_desktop]) {
        has(&desk.ends(2, &script).await, "db keeps its data in pg on alpha");
    }
    for (options, rows) in [
        ("--out-shared pg", "2 rows\n"),
        ("--out-shared pg --fresh", "1 rows\n"),
        ("--out-shared pg", "2 rows\n"),
    ] {
        desk.run(&update(options)).await;
        assert_eq!(desk.run(ROWS).await, rows, "{options}");
    }
    desk.run(&update("--fresh")).await;
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_backup_right_after_an_update_replaces_the_one_before() {
    let Some(desk) = Desk::with_python(&SERVER).await else { return };
    let back_up = format!("{SERVE} --out-shared pg -- sh db.sh; gpuvine pull db --to ../copy");
    for rows in 1..=3 {
        desk.run(&back_up).await;
        assert_eq!(desk.run("cat ../copy/pg/*").await, "row\n".repeat(rows));
    }
    has(&desk.ends(1, &format!("echo mine >../copy/pg/rows; {back_up}")).await, "kept your file");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_other_machine_of_a_user_is_told_where_a_stopped_service_has_its_data() {
    if !on_all_nodes("python3") {
        return skipped("a test of a service: it needs python3 in /usr/local/bin or /usr/bin");
    }
    let mut desk = Desk::with_desktop(&SERVER).await;
    let serve = format!("{SERVE} --out-shared pg -- sh db.sh");
    desk.run(&format!("cp -r . ../other; {serve}")).await;
    desk.run(&desk.on_desktop("until gpuvine services | grep -q ready; do sleep 0.1; done")).await;
    desk.mesh.nodes[2].kill().await.unwrap();
    let typed =
        async |script: &str| desk.run(&desk.on_desktop(&format!("cd ../other; {script}"))).await;
    let told = typed("gpuvine services stop db").await;
    let explain = serve.replace(" -q ", " --explain ");
    has(&typed(&explain).await, "this version starts without earlier data: pg on");
    typed(told.split_once("to get it here: ").unwrap().1.lines().next().unwrap()).await;
    assert_eq!(typed("cat pg/rows").await, "row\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_backup_of_a_stopped_service_lacks_what_the_service_has_deleted() {
    if !on_all_nodes("python3") {
        return skipped("a test of a service: it needs python3 in /usr/local/bin or /usr/bin");
    }
    let desk = Desk::with_desktop(&SERVER).await;
    let serve = |first: &str| format!("{SERVE} --out-shared pg -- sh -c '{first}; exec sh db.sh'");
    let pull = desk.on_desktop("mkdir -p ../other; cd ../other; gpuvine pull db --to backup");
    desk.run(&serve("mkdir -p pg; echo old > pg/old")).await;
    desk.run(&desk.on_desktop("until gpuvine services | grep -q ready; do sleep 0.1; done")).await;
    desk.run(&pull).await;

    desk.run(&format!("{}; gpuvine services stop db", serve("rm pg/old"))).await;
    let told = desk.run(&pull).await;
    assert_eq!(desk.run("cd ../other/backup/pg; ls; cat rows").await, "rows\nrow\nrow\n", "{told}");

    // The next run has other data, of which the backup would keep the deleted files.
    desk.run(&format!("{}; gpuvine services stop db", serve("rm pg/rows"))).await;
    has(&desk.ends(1, &pull).await, "is not a backup from this run of db; give --to a new");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_backup_is_updated_after_chmod_and_fails_after_damage() {
    let Some(desk) = asleep().await else { return };
    let pull = "gpuvine pull db --to ../copy";
    desk.run(&format!("{pull}; chmod -R g+w ../copy; {ROWS}; {pull}")).await;
    assert_eq!(desk.run("cat ../copy/pg/*").await, "row\nrow\n");

    let told = desk.ends(1, &format!("echo damage >../copy/pg/rows; {pull}")).await;
    has(&told, "a file of the earlier backup was changed here; give --to a new directory");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_service_whose_node_was_expelled_starts_from_the_users_copy() {
    let Some(desk) = Desk::with_python(&SERVER).await else { return };
    let first = desk.run(&format!("{SERVE} --node beta --out-shared pg -- sh db.sh")).await;
    desk.mesh.nodes[0].output(&["expel", "beta"]).await.unwrap();
    desk.run("until gpuvine nodes --all | grep -q expelled; do sleep 0.1; done").await;

    let told = desk.run(&format!("{SERVE} --out-shared pg -- sh db.sh")).await;
    // If the first version has ended before the second one came, that job names the loss.
    if !told.contains("starts from your copy of pg") {
        let first = desk.run(&format!("gpuvine wait {} || :", first.trim())).await;
        has(&first, "to start from your own copy");
    }
    assert!(!told.contains("goes on serving"), "{told}");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_replica_whose_engine_has_died_is_replaced() {
    let files = [SERVER[0], SERVER[1], ("launch.sh", "sh db.sh & echo $! >engine; exec sleep 600")];
    let Some(desk) = Desk::with_python(&files).await else { return };
    desk.run(&format!("{SERVE} -- sh launch.sh; gpuvine exec db.0 -- sh -c 'kill $(cat engine)'"))
        .await;

    let called = desk.shell(ROWS).output().await.unwrap();

    has(&crate::support::text(&called.stdout), "1 rows");
    desk.mesh.stop().await.unwrap();
}
