//! Jobs see each other's results. `tests/e2e/lab` combines these cases at random.

use std::path::PathBuf;

use crate::live::mesh::Mesh;

use crate::commands::manual;
use crate::support::{call, code, mesh, mesh_of_users, on_all_nodes, program, skipped, text};

mod checkpoints;
mod databases;
mod edits;
mod guards;
mod messages;
mod project;
mod ranks;
mod services;
mod sources;
mod stages;

const GPUS: &str = "sim:4xA100-80G";

/// Two servers, and a laptop with a project.
struct Desk {
    mesh: Mesh,
    folder: PathBuf,
}

impl Desk {
    async fn new(files: &[(&str, &str)]) -> Self {
        let mesh = mesh(&[("alpha", GPUS), ("beta", GPUS), ("laptop", "none")]).await;
        let folder =
            crate::files::project(&mesh, "project", &[&[("code", "first\n")], files].concat());
        Self { mesh, folder }
    }

    /// The user of the laptop also has a desktop, on which scripts type after [`Self::on_desktop`].
    async fn with_desktop(files: &[(&str, &str)]) -> Self {
        let machines = [
            ("alpha", "admin", GPUS),
            ("beta", "admin", GPUS),
            ("laptop", "ada", "none"),
            ("desktop", "ada", "none"),
        ];
        let mesh = mesh_of_users(&machines).await;
        Self { folder: crate::files::project(&mesh, "project", files), mesh }
    }

    fn on_desktop(&self, script: &str) -> String {
        let (program, state) = (program().path, self.mesh.nodes[3].dir.display());
        format!("gpuvine() {{ '{}' --dir '{state}' \"$@\"; }}\n{script}", program.display())
    }

    async fn with_python(files: &[(&str, &str)]) -> Option<Self> {
        if !on_all_nodes("python3") {
            skipped("a test of pipelines: it needs python3 in /usr/local/bin or /usr/bin");
            return None;
        }
        Some(Self::new(files).await)
    }

    /// A shell in the project, in which `gpuvine` is that of the laptop.
    fn shell(&self, script: &str) -> tokio::process::Command {
        let gpuvine = self.mesh.nodes[2].gpuvine(&[]);
        let gpuvine = gpuvine.as_std();
        let words = [gpuvine.get_program()].into_iter().chain(gpuvine.get_args());
        let words: Vec<_> = words.map(|it| format!("'{}'", it.display())).collect();
        let mut shell = tokio::process::Command::new("/bin/sh");
        shell.env_clear().envs(gpuvine.get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell
            .arg("-ec")
            .arg(format!("umask 022; gpuvine() {{ {} \"$@\"; }}\n{script}", words.join(" ")));
        shell.current_dir(&self.folder).kill_on_drop(true);
        shell
    }

    /// All that a script prints, which has to end with this code.
    async fn ends(&self, expected: i32, script: &str) -> String {
        let output = call(&mut self.shell(script), b"").await.unwrap();
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(code(&output), expected, "{script}\n{printed}");
        printed
    }

    async fn run(&self, script: &str) -> String {
        self.ends(0, script).await
    }
}

#[track_caller]
fn has(printed: &str, part: &str) {
    assert!(printed.contains(part), "no `{part}` in: {printed}");
}

#[deadline::test]
#[ignore = "slow"]
async fn the_commands_of_the_manual_work() {
    let files = [
        ("prepare.py", "import os; os.mkdir('work'); open('work/data', 'w').write('7')"),
        (
            "train.py",
            "import os, shutil\nshutil.copy('work/data', 'work/m' + os.environ['SLURM_ARRAY_TASK_ID'])",
        ),
        (
            "evaluate.py",
            "import glob\nprint(*(open(it).read() for it in glob.glob('work/m*')), \
                         file=open('work/report', 'a'))",
        ),
        (
            "sweep.py",
            "import sqlite3\nstudy = sqlite3.connect('study.db', timeout=60)\n\
                      study.execute('create table if not exists t(x)')\n\
             study.executescript('insert into t values(1)')\n\
                      print('done', file=open('logs/all', 'a'))",
        ),
    ];
    let Some(desk) = Desk::with_python(&files).await else { return };
    let (page, mut printed) = (manual::read("docs/jobs/results.md"), String::new());
    let (_, page) = page.split_once("## Pipelines\n").unwrap();
    let (before, rest) = page.split_once("```toml\n").unwrap();
    for part in [before, rest] {
        for (_, line) in manual::commands(part) {
            let output = desk.run(line).await;
            printed += &output.replace("on alpha", "on server").replace("on beta", "on server");
        }
        std::fs::write(desk.folder.join("gpuvine.toml"), rest.split("```").next().unwrap())
            .unwrap();
    }
    page.lines().filter(|line| line.starts_with("gpuvine: ")).for_each(|line| has(&printed, line));
    let found = desk.run("ls work; cat work/report logs/all").await.replace('\n', " ");
    assert_eq!(found, "data m0 m1 m2 report 7 7 7 7 7 7 done done done done ");
    assert_eq!(desk.run(databases::COUNT).await, "4 ok\n");
    desk.mesh.stop().await.unwrap();
}
