//! Jobs work in one directory or database, which comes home whole.

use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Child;

use super::{Desk, has};

pub(super) const COUNT: &str = "python3 -c \"import sqlite3
for row in sqlite3.connect('study.db', timeout=60).execute(
    'select count(*), (select * from pragma_integrity_check) from t'): print(*row)\"";

/// Runs the statements in its arguments, and those that follow in its input.
const SQL: [(&str, &str); 1] = [(
    "sql.py",
    "import itertools, os, sqlite3, sys
study = sqlite3.connect('study.db', timeout=60, isolation_level=None)
study.execute('create table if not exists t(x)')
for line in itertools.chain(sys.argv[1:], sys.stdin):
    if line == 'crash':
        os._exit(0)
    print(study.execute(line).fetchall(), flush=True)",
)];

const ADD: &str = "'insert into t values (randomblob(90000))'";

fn start(desk: &Desk, script: &str) -> Child {
    desk.shell(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

async fn ask(program: &mut Child, statement: &str) -> String {
    let line = format!("{}\n", statement.trim_matches('\''));
    program.stdin.as_mut().unwrap().write_all(line.as_bytes()).await.unwrap();
    let mut answer = String::new();
    BufReader::new(program.stdout.as_mut().unwrap()).read_line(&mut answer).await.unwrap();
    answer
}

#[deadline::test]
async fn a_program_that_has_the_database_open_sees_the_rows_of_jobs() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    let mut viewer = start(&desk, "python3 sql.py");
    ask(&mut viewer, ADD).await;
    let job = format!("gpuvine run --out study.db sql.py {ADD}");
    desk.run(&format!("{job} & {job}; wait $!")).await;
    assert_eq!(ask(&mut viewer, "select count(*) from t").await, "[(3,)]\n");
    ask(&mut viewer, ADD).await;
    assert_eq!(desk.run(&format!("{COUNT}; ls")).await, "4 ok\ncode\nsql.py\nstudy.db\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_database_that_is_open_in_wal_mode_waits() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    let mut viewer = start(&desk, "python3 sql.py");
    ask(&mut viewer, "pragma journal_mode = wal").await;
    ask(&mut viewer, ADD).await;
    for _ in 0..2 {
        let told = desk.ends(1, &format!("gpuvine run -J a --out study.db sql.py {ADD}")).await;
        has(&told, "study.db is open in a program here");
    }
    assert_eq!(ask(&mut viewer, "select count(*) from t").await, "[(1,)]\n");
    assert!(viewer.wait().await.unwrap().success());
    desk.run("gpuvine pull a").await;
    assert_eq!(desk.run(&format!("ls; {COUNT}")).await, "code\nsql.py\nstudy.db\n3 ok\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn only_whole_transactions_come_home() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    for mode in ["delete", "persist", "wal"] {
        let mut job = start(&desk, "rm -f study.db*; gpuvine run -J a --out study.db sql.py");
        // With a small cache, the pages of an open transaction reach the files.
        let settings = [&format!("pragma journal_mode = {mode}"), "pragma cache_size = 2"];
        for statement in settings.into_iter().chain([ADD, ADD, "begin", "delete from t", ADD]) {
            ask(&mut job, statement).await;
        }
        desk.run("gpuvine pull a").await;
        assert_eq!(desk.run(COUNT).await, "2 ok\n", "{mode}");
        ask(&mut job, "commit").await;
        assert!(job.wait().await.unwrap().success());
        assert_eq!(desk.run(COUNT).await, "1 ok\n", "{mode}");
        let crash = format!("{ADD} 'pragma cache_size = 2' begin {ADD} {ADD} crash");
        desk.run(&format!("gpuvine run --out study.db sql.py {crash}")).await;
        assert_eq!(desk.run(&format!("ls study*; {COUNT}")).await, "study.db\n2 ok\n", "{mode}");
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn rows_that_were_added_here_meanwhile_stay() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    let submit = "gpuvine submit -q --out study.db";
    let told = desk
        .run(&format!(
            "python3 sql.py; {submit} -J a -H sql.py {ADD} {ADD}; python3 sql.py {ADD}
        {submit} -J b --after a sql.py {ADD}; gpuvine release a; ! gpuvine wait a b"
        ))
        .await;
    has(&told, "the job will not see your change to study.db");
    has(&told, "is a second copy of a database");
    assert_eq!(
        desk.run(&format!("{COUNT}; mv study.db.job-* study.db; {COUNT}")).await,
        "1 ok\n3 ok\n"
    );
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_can_rename_and_replace_a_database() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    desk.run(&format!(
        "python3 sql.py {ADD} {ADD}
        gpuvine run --out . -- sh -c \"mv study.db old; python3 sql.py {ADD}\""
    ))
    .await;
    assert_eq!(desk.run(&format!("{COUNT}; mv old study.db; {COUNT}")).await, "1 ok\n2 ok\n");
    assert_eq!(desk.run("gpuvine run -q --out . -- rm study.db; ls").await, "code\nsql.py\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_shared_folder_moves_when_its_jobs_have_ended() {
    let desk = Desk::new(&[("live/log", "here\n")]).await;
    let add = "--out-shared live -- sh -c 'echo $GPUVINE_NODE >>live/log'";
    let told = desk
        .run(&format!(
            "gpuvine submit -J a -H -w beta {add}; gpuvine run -J b {add}
        gpuvine why a; gpuvine cp b:live/log copy; gpuvine disk
        gpuvine submit -J c -w alpha {add}; gpuvine release a; gpuvine wait c"
        ))
        .await;
    has(&told, "it runs only on beta, which has the shared live");
    has(&told, "the job waits for the jobs that write live/ elsewhere");
    assert!(
        told.lines().any(|it| it.contains("shared live") && it.contains("undelivered")),
        "{told}"
    );
    assert_eq!(desk.run("cat copy").await, "here\nbeta\n");
    assert_eq!(desk.run("cat live/*").await, "here\nbeta\nbeta\nalpha\n");
    has(&desk.ends(2, "gpuvine run --out-shared . true").await, "each job needs its own code");
    has(&desk.ends(2, "gpuvine run -N2 --out-shared x true").await, "over several nodes");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_does_not_start_without_a_shared_path_that_was_removed() {
    let desk = Desk::new(&[("live/x", "stale")]).await;
    desk.run(
        "gpuvine submit -J a -H --out-shared live -- sh -c 'echo new >live/x'
        gpuvine submit -J b -H --after a -- cat live/x; gpuvine release a; gpuvine wait a
        find ../alpha ../beta -name 'live-*' -prune -exec rm -r {} +",
    )
    .await;
    has(&desk.ends(1, "gpuvine release b; gpuvine wait b").await, "it has removed them");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_that_has_deleted_the_database_leaves_the_rows_of_later_ones() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    let mut first = start(&desk, "gpuvine run --out study.db -- sh -c 'rm study.db; cat'");
    assert_eq!(ask(&mut first, "deleted").await, "deleted\n");
    desk.run(&format!("gpuvine run --out study.db sql.py {ADD}")).await;
    assert!(first.wait().await.unwrap().success());
    assert_eq!(desk.run(COUNT).await, "1 ok\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_program_sees_the_tables_of_a_database_that_was_created_anew() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    let mut viewer = start(&desk, "python3 sql.py");
    ask(&mut viewer, "create table u(a, b)").await;
    let anew = "rm study.db; python3 sql.py 'create table u(b, a)' 'insert into u values (1, 2)'";
    desk.run(&format!("gpuvine run --out study.db -- sh -c \"{anew}\"")).await;
    assert_eq!(ask(&mut viewer, "select a from u").await, "[(2,)]\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_new_database_that_only_the_script_names_is_shared() {
    let Some(desk) = Desk::with_python(&SQL).await else { return };
    desk.run(&format!("gpuvine submit -J a --array 0-3 --out . sql.py {ADD}; gpuvine wait a"))
        .await;
    assert_eq!(desk.run(COUNT).await, "4 ok\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_replaced_shared_file_arrives_only_at_the_end_and_never_silently_over_another() {
    let desk = Desk::new(&[("n.json", "0")]).await;
    let run = "gpuvine run --out-shared n.json";
    let mut first = start(&desk, &format!("{run} -J a -- sh -c 'printf 1 >t; mv t n.json; cat'"));
    assert_eq!(ask(&mut first, "replaced").await, "replaced\n");
    desk.run(&format!("gpuvine pull a; {run} -- sh -c 'printf 2 >>n.json'")).await;
    assert_eq!(desk.run("cat n.json*").await, "02");
    assert!(!first.wait().await.unwrap().success());
    has(&desk.run("gpuvine why a").await, "replaced it while another one used it");
    assert_eq!(desk.run("cat n.json").await, "02");
    desk.mesh.stop().await.unwrap();
}

/// DuckDB follows the link of a shared file before it names its log.
#[deadline::test]
#[ignore = "slow"]
async fn the_log_of_duckdb_travels_with_its_database() {
    let desk = Desk::new(&[("add.sh", "echo DUCK >$1; echo row >>$(realpath $1).wal")]).await;
    for (option, file) in [("--out", "a.db"), ("--out", "b.duckdb"), ("--out-shared", "c.duckdb")] {
        let add = format!("gpuvine run -q {option} {file} sh add.sh {file}");
        assert_eq!(desk.run(&format!("{add}; {add}; cat {file}.wal")).await, "row\nrow\n");
    }
    desk.mesh.stop().await.unwrap();
}
