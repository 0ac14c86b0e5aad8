//! System limits of the daemon, and the limits that tasks inherit.

use crate::live::mesh::{Mesh, Program};
use gpuvine::api::Submit;

use crate::support::{gpuvine, program, submit, text};

/// Soft limit of open files when the daemon starts.
const OPEN_FILES: usize = 100;

/// Before the fix, with a limit of 1,024 open files, `gpuvine jobs` got no answer once 204 jobs
/// were attached.
#[deadline::test]
async fn more_users_than_the_soft_limit_of_open_files_are_served() {
    let script = format!("ulimit -Sn {OPEN_FILES}; exec \"$0\" \"$@\" 9</dev/null");
    let path = program().path;
    let program =
        Program { path: "/bin/sh".into(), prefix: vec!["-c".into(), script.into(), path.into()] };
    let mesh = Mesh::start(&program, &[("alpha", "sim:1xA100-80G")]).await.unwrap();
    let alpha = &mesh.nodes[0];
    let own = "ulimit -Sn; readlink /proc/self/fd/9";
    let own = ["run", "-q", "-G", "0", "--", "sh", "-c", own];
    assert_eq!(text(&gpuvine(alpha, &own, b"").await.stdout), format!("{OPEN_FILES}\n"));

    // The first job gets the GPU; the others wait.
    let submit = Submit { gpus: 1, ..submit("sleep", &["sleep", "1000"]) };
    let client = alpha.client();
    let mut attached = Vec::new();
    for _ in 0..OPEN_FILES + 20 {
        attached.push(client.run(&submit).await.unwrap());
    }
    let jobs = client.jobs(false).await.unwrap();
    assert_eq!(jobs.iter().filter(|job| !job.state.is_ended()).count(), attached.len());
    drop(attached);
    mesh.stop().await.unwrap();
}
