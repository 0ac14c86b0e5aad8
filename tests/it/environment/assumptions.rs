//! Code that was written for one machine, or for Slurm, behaves in a job as it does locally.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::files::project;
use crate::live::mesh::{Mesh, Node};
use crate::results::gpuvine;
use crate::support::{Fifo, code, mesh, on_all_nodes, skipped, text};

/// Start-up code in the manner of research repositories.
const START_UP: &str = "import os
def mode():
    if 'SLURM_PROCID' in os.environ or 'SLURM_JOB_ID' in os.environ:
        return 'slurm' if os.environ['SLURM_LOCALID'] else None
    return 'local'
";

const SHOW_DEVICES: &str = "import os; print(os.environ['CUDA_VISIBLE_DEVICES'])";

/// The Python of the node itself, which is in no environment of gpuvine.
const OF_NODE: &str = "/usr/bin/python3";

/// One node with four simulated GPUs, which it cannot hide from tasks.
async fn server() -> Option<Mesh> {
    if !on_all_nodes("python3") || !Path::new(OF_NODE).exists() {
        skipped("a test of Python's start: it needs /usr/bin/python3");
        return None;
    }
    Some(mesh(&[("alpha", "sim:4xA100-80G")]).await)
}

/// The outputs of a job that succeeds.
async fn run(node: &Node, folder: &Path, line: &[&str]) -> (String, String) {
    let output = gpuvine(node, folder, &[&["run"], line].concat()).await;
    assert_eq!(code(&output), 0, "{line:?}: {}", text(&output.stderr));
    (text(&output.stdout).trim().to_owned(), text(&output.stderr))
}

#[deadline::test]
async fn code_that_tests_for_slurm_finds_none_and_code_that_reads_a_variable_gets_it() {
    let Some(mesh) = server().await else { return };
    let alpha = &mesh.nodes[0];
    let files = [
        ("util/__init__.py", ""),
        ("util/misc.py", START_UP),
        ("main.py", "from util import (\n    misc,\n)\nprint(misc.mode())"),
        ("stage.sh", "python3 ma${1}.py"),
        ("reads.py", "import os\nprint(os.environ['SLURM_JOB_ID'].isdigit())"),
        ("both.sh", "echo ${SLURM_JOB_ID:+id}; python3 main.py"),
        ("job.sbatch", "#!/bin/sh\n#SBATCH --job-name=x\npython3 main.py"),
    ];
    let root = project(&mesh, "project", &files);

    for (line, expected) in [
        (&["python3", "main.py"][..], "local"),
        (&[OF_NODE, "-m", "main"], "local"),
        (&["sh", "stage.sh", "in"], "local"),
        (&["python3", "reads.py"], "True"),
        (&["sh", "-c", "echo ${SLURM_JOB_ID:+id} $SLURM_PROCID"], "id 0"),
        (&["job.sbatch"], "slurm"),
        (&["-e", "SLURM_JOB_ID=", "sh", "both.sh"], "local"),
    ] {
        assert_eq!(run(alpha, &root, line).await.0, expected, "{line:?}");
    }

    let (printed, told) = run(alpha, &root, &["sh", "both.sh"]).await;
    assert_eq!(printed, "id\nslurm");
    let conflict =
        "util/misc.py takes SLURM_JOB_ID for a sign of Slurm, but both.sh needs its value";
    assert!(told.contains(conflict), "{told}");

    run(alpha, &root, &["--name", "sweep", "--array", "0-1", "python3", "main.py"]).await;
    assert_eq!(alpha.output(&["logs", "-f", "sweep.1"]).await.unwrap(), "local\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn python_stays_on_the_gpus_of_its_job_whatever_a_script_chooses() {
    let Some(mesh) = server().await else { return };
    let alpha = &mesh.nodes[0];
    let script = "set -e\nexport CUDA_VISIBLE_DEVICES=2,3\npython3 show.py";
    let inside = format!("import os; os.environ['CUDA_VISIBLE_DEVICES'] = '0'; {SHOW_DEVICES}");
    let files = [("show.py", SHOW_DEVICES), ("run.sh", script), ("inside.py", &inside)];
    let root = project(&mesh, "project", &files);

    let (printed, told) = run(alpha, &root, &["-G2", "bash", "run.sh"]).await;
    assert_eq!(printed, "0,1");
    let line = "run.sh line 2 sets CUDA_VISIBLE_DEVICES=2,3, but the job has only GPUs 0 to 1";
    assert!(told.contains(line), "{told}");

    let started = Fifo::new(mesh.root().join("started"));
    let hold = format!("echo > {}; sleep 600", started.path.display());
    alpha.output(&["submit", "-G2", "--no-upload", "sh", "-c", &hold]).await.unwrap();
    started.written().await;
    for (line, expected) in [
        (&["-G2", "env", "CUDA_VISIBLE_DEVICES=0,1", OF_NODE, "show.py"][..], "2,3"),
        (&["-G2", "sh", "-c", "CUDA_VISIBLE_DEVICES=1 python3 show.py"], "3"),
        (&["-G2", "sh", "-c", "CUDA_VISIBLE_DEVICES=3 python3 show.py"], "3"),
        (&["-G2", "sh", "-c", "CUDA_VISIBLE_DEVICES=-1 python3 show.py"], "-1"),
        (&["-G2", OF_NODE, "inside.py"], "2"),
    ] {
        assert_eq!(run(alpha, &root, line).await.0, expected, "{line:?}");
    }
    mesh.stop().await.unwrap();
}

/// Chooses its port and its GPUs as the real launcher does with `--num_gpus`.
const DEEPSPEED: &str = "#!/usr/bin/python3
import argparse, os, subprocess, sys
parser = argparse.ArgumentParser()
parser.add_argument('--master_port', default='29500')
parser.add_argument('--num_gpus', type=int)
options = parser.parse_args()
print(options.master_port.replace(os.environ['PET_MASTER_PORT'], 'own'), flush=True)
del os.environ['CUDA_VISIBLE_DEVICES']
devices = ','.join(map(str, range(options.num_gpus)))
subprocess.run([sys.executable, 'show.py'], env={**os.environ, 'CUDA_VISIBLE_DEVICES': devices})
";

#[deadline::test]
async fn deepspeed_uses_the_port_and_the_gpus_of_its_job() {
    let Some(mesh) = server().await else { return };
    let alpha = &mesh.nodes[0];
    let root =
        project(&mesh, "project", &[("show.py", SHOW_DEVICES), ("bin/deepspeed", DEEPSPEED)]);
    fs::set_permissions(root.join("bin/deepspeed"), fs::Permissions::from_mode(0o755)).unwrap();
    let started = Fifo::new(mesh.root().join("started"));
    let hold = format!("echo > {}; sleep 600", started.path.display());
    alpha.output(&["submit", "-G2", "--no-upload", "sh", "-c", &hold]).await.unwrap();
    started.written().await;

    let line = ["-G2", "bin/deepspeed", "--num_gpus", "2", "--master_port", "7"];
    assert_eq!(run(alpha, &root, &line[..4]).await.0, "own\n2,3");
    assert_eq!(run(alpha, &root, &line).await.0, "7\n2,3");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_with_gpus_does_not_import_the_nodes_torch_for_cpus() {
    let Some(mesh) = server().await else { return };
    let alpha = &mesh.nodes[0];
    let of_node = [("torch/__init__.py", ""), ("torch/version.py", "cuda = None\nhip = None\n")];
    let path = format!("PYTHONPATH={}", project(&mesh, "site", &of_node).display());
    let root = project(&mesh, "project", &[("train.py", "import torch")]);

    let refused = gpuvine(alpha, &root, &["run", &path, "python3", "train.py"]).await;
    let told = text(&refused.stderr);
    assert!(code(&refused) == 1 && told.contains("Python cannot use GPUs"), "{told}");
    for option in ["-G0", "-eUV_TORCH_BACKEND=cpu"] {
        run(alpha, &root, &[option, &path, "python3", "train.py"]).await;
    }
    mesh.stop().await.unwrap();
}

/// The variables are those of a task with a MIG slice, on a node that hides the other slices.
#[deadline::test]
async fn a_vllm_that_does_not_understand_the_uuid_of_a_slice_gets_its_number() {
    let Some(mesh) = server().await else { return };
    for (version, expected) in [("0.23.0", "0"), ("0.24.0", "MIG-a")] {
        let metadata = format!("site/vllm-{version}.dist-info/METADATA");
        let root = project(&mesh, version, &[("show.py", SHOW_DEVICES), (&metadata, "")]);
        let script = "CUDA_VISIBLE_DEVICES=MIG-a PYTHONPATH=site python3 show.py";
        assert_eq!(run(&mesh.nodes[0], &root, &["sh", "-c", script]).await.0, expected);
    }
    mesh.stop().await.unwrap();
}
