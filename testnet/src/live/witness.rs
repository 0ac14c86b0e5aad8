//! Jobs that run or wait during a benchmark, and whose own files show that each has run once.

use std::fs::{self, File};
use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::mesh::{Mesh, Node, share_with_tasks};

pub(super) const JOBS: usize = 8;
const SCRIPT: &str = r#"echo began >> "$0/$1"; flock -s "$0/gate" echo ended >> "$0/$1""#;

/// Detached jobs that keep a GPU each until [`Self::check`].
pub(super) struct Witnesses {
    folder: PathBuf,
    gate: File,
    jobs: Vec<String>,
}

impl Witnesses {
    /// Submits the jobs. `name` is that of their folder.
    pub(super) async fn submit(mesh: &Mesh, home: &Node, name: &str) -> Result<Self> {
        let folder = mesh.root().join(format!("witnesses-{name}"));
        fs::create_dir(&folder)?;
        share_with_tasks(&folder)?;
        let gate = File::create(folder.join("gate"))?;
        gate.lock()?;
        let (mut jobs, path) = (Vec::new(), folder.display().to_string());
        for number in 0..JOBS {
            let line = [
                "submit",
                "--priority=1",
                "--gpus=1",
                "--",
                "sh",
                "-c",
                SCRIPT,
                &path,
                &number.to_string(),
            ];
            jobs.push(home.output(&line).await?.trim().to_owned());
        }
        Ok(Self { folder, gate, jobs })
    }

    /// Lets the jobs end. Fails if one was lost or has run twice.
    pub(super) async fn check(self, home: &Node) -> Result<()> {
        self.gate.unlock()?;
        for (number, job) in self.jobs.iter().enumerate() {
            home.output(&["wait", job]).await?;
            let lines = fs::read_to_string(self.folder.join(number.to_string()))?;
            ensure!(lines == "began\nended\n", "job {job} has not run exactly once: {lines:?}");
        }
        Ok(())
    }
}
