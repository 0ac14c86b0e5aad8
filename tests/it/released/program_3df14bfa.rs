//! A user's program for the library of 0.1.2 (3df14bfa). Do not edit it: a change that needs an
//! edit here breaks users. It names all fields and variants, so that a new one does not compile.

use std::path::Path;

use gpuvine::api::attach::Frame;
use gpuvine::api::client::{Client, ClientError, OutputReader, Wanted};
use gpuvine::api::{JobStatus, Submit};
use gpuvine::model::change::JobChange;

/// `echo hi`, held.
fn job() -> Submit {
    Submit {
        name: "second".into(),
        gpus: 1,
        gpus_most: None,
        gpu_model: None,
        gpu_memory_bytes: None,
        nodes: None,
        keep_going: false,
        node: None,
        filter: None,
        exclusive: false,
        machine: Default::default(),
        shared: false,
        args: vec!["ZWNobw==".into(), "aGk=".into()],
        typed: Vec::new(),
        env: Vec::new(),
        chdir: None,
        stdin: false,
        terminal: false,
        detached: true,
        key: None,
        time_limit: None,
        priority: Default::default(),
        array: None,
        held: true,
        begin: None,
        after: Vec::new(),
        retries: None,
        contact_limit: None,
        files: None,
        data: Vec::new(),
        results: None,
        packages: None,
        installer: None,
        image: None,
        notify: None,
        details: Default::default(),
        directory: None,
    }
}

fn is_over(state: JobStatus) -> bool {
    match state {
        JobStatus::Waiting | JobStatus::Starting | JobStatus::Running | JobStatus::Unknown => false,
        JobStatus::Succeeded
        | JobStatus::Failed
        | JobStatus::Cancelled
        | JobStatus::Rejected
        | JobStatus::Lost => true,
    }
}

/// Changes a waiting job, lets it run, and reads its output.
pub(crate) async fn run(socket: &Path) -> Result<(), ClientError> {
    let client = Client::new(socket);
    let id = client.submit(&job()).await?.id;
    let mut change = JobChange::default();
    change.priority = Some(-1);
    assert_eq!(client.update(&id, &change).await?.priority, -1);
    client.release(&id).await?;
    assert!(is_over(client.wait(&id).await?.state));
    let mut reader = OutputReader::open(&client, "second", Wanted::default()).await?;
    let mut output = Vec::new();
    loop {
        match reader.next().await? {
            Frame::Stdout(bytes) => output.extend(bytes),
            Frame::Ended(_) => break,
            _ => {}
        }
    }
    assert_eq!(output, b"hi\n");
    Ok(())
}
