//! Jobs that say which GPUs and nodes they want.

use std::process::Stdio;

use crate::live::mesh::Mesh;
use fake_nvml::{Gpu, Scenario};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{code, gpuvine, program, text};

#[deadline::test]
#[ignore = "slow"]
async fn a_job_runs_where_its_conditions_are_true_and_mistakes_are_explained() {
    let mut mesh = Mesh::empty().unwrap();
    let turing = Gpu { capability: (7, 5), name: "Tesla T4".into(), ..Gpu::new("GPU-a") };
    let ampere = Gpu::new("GPU-b");
    let _driver = mesh.add_with_driver(&program(), "alpha", &Scenario::new([turing, ampere])).await;
    for (name, rack) in [("beta", "rack=a"), ("gamma", "rack=b")] {
        let arguments = ["--gpus", "sim:2xA100-80G", "--label", rack];
        mesh.add(&program(), name, &arguments).await.unwrap();
    }
    mesh.settle().await.unwrap();
    let alpha = &mesh.nodes[0];
    let show = ["--", "sh", "-c", "echo $GPUVINE_NODE $SLURM_JOB_GPUS"];
    for (line, expected) in [
        (&["--gpu-cap", "8.0"][..], "alpha 1\n"),
        (&["--gpus", "t4:1"], "alpha 0\n"),
        (&["--gres=gpu:a100:2", "--where", "rack = b | rack = c"], "gamma 0,1\n"),
        (&["-G2", "-x", "gamma,alpha"], "beta 0,1\n"),
        // Without GPUs, too.
        (&["-G0", "--where=rack=b"], "gamma\n"),
    ] {
        let output = gpuvine(alpha, &[&["run", "-q"], line, &show].concat(), b"").await;
        assert_eq!(text(&output.stdout), expected, "{line:?}: {}", text(&output.stderr));
    }
    for (line, status, expected) in [
        (&["--where", "memory > 8"][..], 2, "character 10: expected an amount of memory, e.g. 80G"),
        (&["--where", "rak = a"], 1, "no node has a label `rak`: there are rack"),
        (&["--exclude", "delta"], 1, "there is no node `delta`; known nodes: "),
        (&["--gpu-cap", "9"], 1, "no GPU or label in the mesh matches `capability >= 9.0`"),
    ] {
        let output = gpuvine(alpha, &[&["run", "-q"], line, &["--", "true"]].concat(), b"").await;
        let told = text(&output.stderr);
        assert!(code(&output) == status && told.contains(expected), "{line:?}: {told}");
    }

    // It is shown as it was understood.
    let submit = ["submit", "--gres=gpu:a100:2", "--hold", "--name=x", "-x", "beta", "--", "true"];
    gpuvine(alpha, &submit, b"").await;
    let shown = alpha.output(&["show", "x"]).await.unwrap();
    assert!(shown.contains("--gpus=a100:2 '--where=node != beta' --hold"), "{shown}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_gets_gpus_that_are_close_to_each_other_or_a_whole_node() {
    let mut mesh = Mesh::empty().unwrap();
    let gpu = |at: u8| Gpu { groups: [at / 2, at / 2, 0], ..Gpu::new(&format!("GPU-{at}")) };
    let gpus: Vec<Gpu> = (0..4).map(gpu).collect();
    let _driver = mesh.add_with_driver(&program(), "alpha", &Scenario::new(gpus)).await.unwrap();
    mesh.settle().await.unwrap();
    let alpha = &mesh.nodes[0];
    let show = ["--", "sh", "-c", "echo $SLURM_JOB_GPUS; read line; true"];
    let start = async |line: &[&str]| {
        let mut task = alpha.gpuvine(&[&["run", "-q", "--no-upload"], line, &show].concat());
        let mut task = task.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(task.stdout.take().unwrap()).lines();
        (output.next_line().await.unwrap().unwrap(), task)
    };
    let (first, one) = start(&["--name", "one"]).await;
    let (next, mut two) = start(&["-G2", "--name", "two"]).await;
    assert_eq!((first.as_str(), next.as_str()), ("0", "2,3"));
    let why = alpha.output(&["why", "two"]).await.unwrap();
    assert!(why.contains("; NVLink joins its GPUs"), "{why}");

    // A job that needs the whole node waits for the others.
    let mut whole = alpha.gpuvine(&["submit", "--exclusive", "--name", "whole", "--", "true"]);
    assert!(whole.output().await.unwrap().status.success());
    let why = alpha.output(&["why", "whole"]).await.unwrap();
    assert!(why.contains("waits for 1 GPU on a node without other jobs"), "{why}");
    drop(one.stdin);
    drop(two.stdin.take());
    assert!(two.wait().await.unwrap().success());
    alpha.output(&["wait", "whole"]).await.unwrap();
    let shown = alpha.output(&["show", "whole"]).await.unwrap();
    assert!(shown.contains("--exclusive") && shown.contains("3 (NVIDIA"), "{shown}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn explain_names_the_node_that_a_job_then_gets() {
    let nodes = [
        ("large", "sim:4xA100-40G"),
        ("roomy", "sim:2xA100-80G"),
        ("tight", "sim:2xA100-40G"),
        ("laptop", "cpu"),
    ];
    let mesh = crate::support::mesh(&nodes).await;
    let (laptop, line) = (&mesh.nodes[3], ["--gres=gpu:a100:2", "--", "printenv", "GPUVINE_NODE"]);
    let output = gpuvine(laptop, &[&["run", "--explain"][..], &line].concat(), b"").await;
    assert!(text(&output.stderr).contains(" --gpus=a100:2 -- printenv"), "{output:?}");
    let expected = [
        "NODE    CHOSEN  GPU  WHY",
        "tight   yes     0,1  the best fit",
        "large   no      0,1  it has more free GPUs, which are kept for larger jobs",
        "roomy   no      0,1  more GPU memory would stay unused",
        "laptop  no      -    it does not have 2 GPUs of model a100",
    ];
    assert_eq!(text(&output.stdout).lines().collect::<Vec<_>>(), expected);
    assert_eq!(laptop.client().jobs(true).await.unwrap(), []);
    let output = gpuvine(laptop, &[&["run"][..], &line].concat(), b"").await;
    assert_eq!(text(&output.stdout), "tight\n");
    assert_eq!(code(&gpuvine(laptop, &["run", "--explain", "-G5", "true"], b"").await), 1);
    let root = crate::files::project(&mesh, "project", &[("set/x", "1")]);
    crate::files::run(laptop, &root, &["--node", "laptop", "--data", "set", "true"]).await;
    let output = crate::files::run(laptop, &root, &["--explain", "--data", "set", "true"]).await;
    assert_eq!(text(&output.stdout).matches("get the data first").count(), 3, "{output:?}");
    mesh.stop().await.unwrap();
}
