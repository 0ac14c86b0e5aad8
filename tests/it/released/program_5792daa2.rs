//! A user's program for the library of 0.1.1 (5792daa2). Do not edit it: a change that needs an
//! edit here breaks users.

use std::path::Path;

use gpuvine::api::client::{Client, ClientError};
use gpuvine::api::{ApiError, GpuStatus, JobStatus, NO_SUCH_JOB, Submit};

/// Runs a job that fails on a node with one GPU.
pub(crate) async fn run(socket: &Path) -> Result<(), ClientError> {
    let client = Client::new(socket);
    let node = client.status().await?.name;
    assert_eq!(client.nodes().await?[0].name, node);
    assert_eq!(client.gpus().await?[0].state, GpuStatus::Free);
    // `sh -c "exit 3"` in base64.
    let args = ["c2g=", "LWM=", "ZXhpdCAz"].map(String::from).into();
    let job = Submit {
        name: "first".into(),
        gpus: 1,
        args,
        held: true,
        detached: true,
        ..Submit::default()
    };
    let job = client.submit(&job).await?;
    assert_eq!(client.job("first").await?.state, JobStatus::Waiting);
    client.at_home("first", async |home, id| home.release(id).await).await?;
    let job = client.wait(&job.id).await?;
    assert_eq!((job.state, job.exit_code, job.node_name), (JobStatus::Failed, Some(3), Some(node)));
    assert_eq!(client.jobs(true).await?.len(), 1);
    match client.cancel("unknown", false).await.unwrap_err() {
        ClientError::Api(ApiError { code, message: _, hints: _ }) => assert_eq!(code, NO_SUCH_JOB),
        error @ (ClientError::ConnectionFailed(_) | ClientError::Unreachable { .. }) => {
            return Err(error);
        }
    }
    Ok(())
}
