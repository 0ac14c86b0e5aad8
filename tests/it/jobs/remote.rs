//! Jobs that are used from another node than their home.

use std::process::Stdio;

use crate::live::mesh::Node;
use gpuvine::api::client::{ClientError, Wanted};
use gpuvine::api::{JobStatus, JobView};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Child;

use crate::support::{Fifo, code, gpuvine, mesh_of_users, text};

/// Starts a job that says `one`, waits for the pipe and says `two`. Returns when it runs.
async fn start(node: &Node, name: &str, go: &Fifo) -> (Child, JobView) {
    let script = format!("echo one; read go < {}; echo two", go.path.display());
    // Who owns another machine may end it there.
    let here = ["run", "-q", "--gpus", "0", "--node", &node.name];
    let run = [&here[..], &["--name", name, "--", "sh", "-c", &script]].concat();
    let run = node.gpuvine(&run).stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
    let running = node
        .until("the job runs", |view| {
            let is_it = |job: &&JobView| job.name == name && job.state == JobStatus::Running;
            view.jobs.iter().find(is_it).cloned()
        })
        .await;
    (run, running.unwrap())
}

async fn jobs(node: &Node) -> Vec<JobView> {
    serde_json::from_str(&node.output(&["jobs", "--json"]).await.unwrap()).unwrap()
}

#[deadline::test]
#[ignore = "slow"]
async fn a_user_has_the_same_jobs_on_all_of_their_nodes_and_no_others() {
    let nodes = [("alpha", "ada", "none"), ("beta", "ada", "none"), ("gamma", "bob", "none")];
    let mut mesh = mesh_of_users(&nodes).await;
    let [alpha, beta, gamma] = &mesh.nodes[..] else { panic!() };
    let go = Fifo::new(mesh.root().join("go"));
    let (mut run, job) = start(alpha, "talk", &go).await;

    let listed = jobs(beta).await;
    assert_eq!(listed.len(), 1);
    assert_eq!((listed[0].id.as_str(), listed[0].home.as_str()), (job.id.as_str(), "alpha"));
    // The report of the node that runs it has the job, too.
    let all = beta.output(&["jobs", "--all", "--json"]).await.unwrap();
    assert_eq!(serde_json::from_str::<Vec<JobView>>(&all).unwrap(), listed);
    let running = ["jobs", "--state", "running", "--name", "tal", "--since", "1h", "--json"];
    let running = beta.output(&running).await.unwrap();
    assert_eq!(serde_json::from_str::<Vec<JobView>>(&running).unwrap(), listed);
    assert_eq!(beta.output(&["jobs", "--failed", "--json"]).await.unwrap().trim(), "[]");
    let after = ["submit", "-G0", "--name", "later", "--after", "talk", "--", "true"];
    beta.output(&after).await.unwrap();
    let mut logs = beta.gpuvine(&["logs", "-f", &job.id]).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(logs.stdout.take().unwrap());
    let mut said = String::new();
    output.read_line(&mut said).await.unwrap();
    assert_eq!(said, "one\n");
    std::fs::write(&go.path, "go\n").unwrap();
    output.read_to_string(&mut said).await.unwrap();
    assert_eq!(said, "one\ntwo\n");
    assert!(logs.wait().await.unwrap().success() && run.wait().await.unwrap().success());
    let waited = gpuvine(alpha, &["wait", "later"], b"").await;
    assert_eq!(code(&waited), 0, "{}", text(&waited.stderr));

    let (mut run, job) = start(alpha, "long", &go).await;
    // The other user: neither with the commands nor with requests of their own.
    assert_eq!(jobs(gamma).await, []);
    let mut seen = 0;
    while gamma.client().jobs(true).await.unwrap().iter().all(|it| it.id != job.id) {
        seen = gamma.client().changes(seen).await.unwrap();
    }
    for command in ["logs", "cancel"] {
        let output = gpuvine(gamma, &[command, &job.id], b"").await;
        let told = text(&output.stderr);
        let whose = format!("job {} belongs to ada on alpha", job.id);
        assert!(code(&output) == 1 && told.contains(&whose), "{told}");
        assert!(told.contains("gpuvine invite --user"), "{told}");
    }
    let home = alpha.client().status().await.unwrap().node;
    let far = gamma.client().of_home(home);
    assert_eq!(far.jobs(true).await.unwrap(), []);
    let refused = [
        far.job(&job.id).await.map(drop),
        far.cancel(&job.id, true).await.map(drop),
        far.logs(&job.id, &Wanted { follow: true, ..Wanted::default() }).await.map(drop),
    ];
    for refused in refused {
        let Err(ClientError::Api(error)) = refused else { panic!("{refused:?}") };
        assert_eq!(error.code, "not_yours", "{error:?}");
    }
    assert_eq!(alpha.client().job(&job.id).await.unwrap().state, JobStatus::Running);

    let cancelled = beta.output(&["cancel", &job.id]).await.unwrap();
    assert!(cancelled.starts_with(&job.id), "{cancelled}");
    assert!(!run.wait().await.unwrap().success());
    assert_eq!(alpha.client().job(&job.id).await.unwrap().state, JobStatus::Cancelled);

    let detached = ["run", "-d", "--gpus", "0", "--name", "far", "--", "sh", "-c", "exit 5"];
    alpha.output(&detached).await.unwrap();
    assert_eq!(code(&gpuvine(beta, &["wait", "far"], b"").await), 5);
    assert_eq!(code(&gpuvine(beta, &["attach", "far"], b"").await), 5);

    // A home that is away is named.
    mesh.node("alpha").unwrap().kill().await.unwrap();
    let beta = mesh.node("beta").unwrap();
    let output = gpuvine(beta, &["jobs"], b"").await;
    let told = text(&output.stderr);
    assert!(code(&output) == 0 && told.contains("some jobs may be missing"), "{told}");
    assert!(told.contains("alpha"), "{told}");
    let told = text(&gpuvine(beta, &["logs", &job.id], b"").await.stderr);
    assert!(told.contains("cannot find job") && told.contains("alpha"), "{told}");
    mesh.stop().await.unwrap();
}
