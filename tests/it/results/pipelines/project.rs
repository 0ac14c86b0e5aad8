//! Projects, scripts and options as people have them.

use super::{Desk, has};

#[deadline::test]
#[ignore = "slow"]
async fn a_project_states_its_options_once() {
    let options =
        "\u{feff}[tool.gpuvine]\r\ngpus = 2\r\nout = 'runs'\r\nretries = 1\r\nenv.A = 1\r\n";
    let script = "#!/bin/sh\n#SBATCH --gres=gpu:3\necho $GPUVINE_GPU_COUNT $A >>../runs";
    let desk = Desk::new(&[("pyproject.toml", options), ("sub/job.sh", script)]).await;
    let run = "gpuvine run --project ..";
    let told = desk.run(&format!("cd sub; {run} sh job.sh; {run} job.sh; {run} -G1 job.sh")).await;
    has(&told, "options of ../pyproject.toml: env, gpus, out, retries");
    assert_eq!(desk.run("cat runs").await, "2 1\n3 1\n1 1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_project_cannot_reach_beyond_itself() {
    let desk = Desk::new(&[("set/a", "")]).await;
    desk.run("mkdir ../private; ln -s ../private link; ln -s ../../private set/more").await;
    for (line, why) in [
        ("gpsu = 2", "unknown key `gpsu`; did you mean `gpus`?"),
        ("time = 'soon'", "soon"),
        ("notify = 'http://127.0.0.1:9/x'", "cannot set `notify`"),
        ("'project=..' = 1", "cannot set `project=..`"),
        ("env = ['AWS_SECRET']", "cannot send your variable AWS_SECRET"),
        ("data = '../private'", "leads out of the project"),
        ("data = '~/x'", "leads out of the project"),
        ("data = 'set'", "set/more is hidden, or leads out"),
        ("out = 'link/*'", "leads out of the project"),
        ("out = '*env'", "may mean hidden files"),
        ("out = './.en[v]'", "hidden"),
        ("out = '*/.env'", "hidden"),
        ("output = '.git/hooks/x'", "is hidden"),
        ("output = '%x/y'", "leads out of the project"),
    ] {
        std::fs::write(desk.folder.join("gpuvine.toml"), format!("# ours\n{line}")).unwrap();
        let told = desk.ends(2, "gpuvine run true").await;
        has(&told, "gpuvine.toml line 2: ");
        has(&told, why);
    }
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn data_has_the_path_that_it_has_here() {
    let desk = Desk::new(&[]).await;
    // The nodes must have neither the project nor the data.
    let script = "mkdir -p ../ada/code ../ada/sets/d; cd ../ada/code; touch a; echo 1 >../sets/d/a
        top=$(realpath ..)
        gpuvine submit -qH -J a --data $top/sets/d -- cat $top/sets/d/a ../sets/d/a d/a
        cd /; rm -r $top; gpuvine release a; gpuvine wait a; test ! -e $top";
    desk.run(script).await;
    assert_eq!(desk.run("gpuvine logs a").await, "1\n1\n1\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_write_to_a_mapped_file_reaches_the_next_job() {
    let write = "import mmap, os, sys
open('big', 'wb').write(bytes(2 << 20))
mapped = mmap.mmap(os.open('big', os.O_RDWR), 0)
for value in b'112':
    mapped[0] = value
    print(flush=True)
    open('../next').read()";
    let Some(desk) = Desk::with_python(&[("write.py", write)]).await else { return };
    let script = "mkfifo ../next; python3 write.py | while read _; do
        gpuvine run -q -- head -c1 big </dev/null; : >../next; done";
    assert_eq!(desk.run(script).await, "112");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn options_are_understood_as_people_type_them() {
    let desk =
        Desk::new(&[("job.toml", "output = '~/a.log'"), ("t.sh", "#!/bin/sh\necho $1")]).await;
    assert_eq!(desk.run("gpuvine run -q -o /dev/null t.sh 1").await, "");
    has(&desk.run("gpuvine run t.sh --gpus 2").await, "options of gpuvine come before the command");
    let script = "export HOME=$PWD/../ada; gpuvine run -q --file job.toml t.sh 1; cat ~/a.log";
    assert_eq!(desk.run(script).await, "1\n");
    for (typed, time) in [("9:00", " 09:00"), ("midnight", " 00:00"), ("'9:30 PM'", " 21:30")] {
        has(&desk.run(&format!("export TZ=UTC; gpuvine submit -H -b {typed} true")).await, time);
    }
    let script = "printf 'a\\r\\n \\r\\n' | gpuvine secret set A 2>/dev/null >&2
        printf 'b\\n\\n' >$XDG_CONFIG_HOME/gpuvine/secrets/B; chmod 600 $XDG_CONFIG_HOME/*/*/B
        gpuvine run -q -- printenv A B";
    assert_eq!(desk.run(script).await, "a\nb\n");
    desk.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn git_shows_a_file_of_the_last_commit() {
    if !crate::support::on_all_nodes("git") {
        return crate::support::skipped("a test of git in a job: it needs git");
    }
    let desk = Desk::new(&[("same", "kept\n")]).await;
    let script = "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a
        echo second >code; gpuvine run -q -- git show HEAD:code HEAD:same";
    assert_eq!(desk.run(script).await, "first\nkept\n");
    desk.mesh.stop().await.unwrap();
}
