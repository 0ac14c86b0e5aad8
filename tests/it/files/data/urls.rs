//! `--data URL`, when the file on the web server changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::files::{project, run};
use crate::live::mesh::Mesh;
use crate::support::{Fifo, call, code, lacks, mesh, text};

/// The status and the headers of an answer, and its content.
type Answer = (&'static str, &'static str);

const ONE: Answer = ("200 OK\r\nETag: \"1\"", "one");
const TWO: Answer = ("200 OK\r\nETag: \"2\"", "two");

/// A node, and a web server with one file. The server ignores ranges.
struct Lab {
    mesh: Mesh,
    project: PathBuf,
    address: String,
    answer: watch::Sender<Answer>,
    /// How often the whole file was requested.
    downloads: Arc<AtomicUsize>,
    server: AbortOnDropHandle<()>,
}

async fn serve(
    listener: TcpListener,
    answer: watch::Receiver<Answer>,
    downloads: Arc<AtomicUsize>,
) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        if !text(&request).contains("Range: bytes=0-0") {
            downloads.fetch_add(1, Ordering::SeqCst);
        }

        let (head, body) = *answer.borrow();
        let sent = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(sent.as_bytes()).await.unwrap();
    }
}

impl Lab {
    async fn new() -> Option<Self> {
        if lacks("curl") {
            return None;
        }
        let mesh = mesh(&[("alpha", "cpu")]).await;
        let project = project(&mesh, "project", &[("main.py", "")]);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}/set.bin", listener.local_addr().unwrap());
        let answer = watch::Sender::new(ONE);
        let downloads = Arc::default();
        let server = tokio::spawn(serve(listener, answer.subscribe(), Arc::clone(&downloads)));
        let server = AbortOnDropHandle::new(server);
        Some(Self { mesh, project, address, answer, downloads, server })
    }

    /// What a new job reads, and what its user is told.
    async fn read(&self) -> (String, String) {
        let line = ["--data", &self.address, "--", "cat", "set/set.bin"];
        let output = run(&self.mesh.nodes[0], &self.project, &line).await;
        assert_eq!(code(&output), 0, "{output:?}");
        (text(&output.stdout), text(&output.stderr))
    }
}

/// Before the fix, all jobs got the first version.
#[deadline::test]
async fn a_new_job_gets_the_present_file_or_a_warning() {
    const WARNING: &str = "has changed, so the job gets the node's earlier copy: ";
    let Some(mut lab) = Lab::new().await else { return };
    let dated = "200 OK\r\nDate: Tue, 06 Jan 2026 10:00:00 GMT\r\n\
                 Last-Modified: Mon, 05 Jan 2026 10:00:00 GMT";
    let weak = "200 OK\r\nETag: W/\"3\"";

    for (answer, downloads) in [
        (ONE, 1),
        (ONE, 1),
        (TWO, 2),
        ((dated, "old"), 3),
        ((dated, "old"), 3),
        ((weak, "new"), 4),
        ((weak, "new"), 4),
        (("200 OK", "abc"), 5),
        (("200 OK", "xyz"), 6),
    ] {
        lab.answer.send_replace(answer);
        let (content, told) = lab.read().await;
        assert!(content == answer.1 && !told.contains(WARNING), "{answer:?}: {content} {told}");
        assert_eq!(lab.downloads.load(Ordering::SeqCst), downloads, "{answer:?}");
    }

    lab.answer.send_replace(("403 Forbidden", "expired"));
    let (content, told) = lab.read().await;
    assert!(content == "xyz" && told.contains(WARNING) && told.contains("403"), "{told}");

    lab.server.abort();
    (&mut lab.server).await.unwrap_err();
    let (content, told) = lab.read().await;
    assert!(content == "xyz" && told.contains(WARNING), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn all_elements_and_attempts_of_a_job_get_one_version() {
    let Some(mut lab) = Lab::new().await else { return };
    let started = Fifo::new(lab.mesh.root().join("started"));
    let go = Fifo::new(lab.mesh.root().join("go"));
    // The first attempt of the first element waits, and then fails.
    let script = format!(
        "if [ $GPUVINE_ARRAY_INDEX$GPUVINE_ATTEMPT = 01 ]; then echo > {}; read go < {}; exit 1; fi
        grep -q one set/set.bin",
        started.path.display(),
        go.path.display()
    );
    let options = ["submit", "-G0", "--name=sweep", "--array=0-1%1", "--retries=1", "--data"];
    let mut submit = lab.mesh.nodes[0].gpuvine(&options);
    submit.args([&lab.address, "--", "sh", "-c", &script]).current_dir(&lab.project);
    assert_eq!(code(&call(&mut submit, b"").await.unwrap()), 0);
    started.written().await;

    lab.answer.send_replace(TWO);
    assert_eq!(lab.read().await.0, "two");
    lab.mesh.nodes[0].kill().await.unwrap();
    lab.mesh.nodes[0].start(None).await.unwrap();
    tokio::fs::write(&go.path, "go\n").await.unwrap();

    lab.mesh.nodes[0].output(&["wait", "sweep"]).await.unwrap();
    assert_eq!(lab.downloads.load(Ordering::SeqCst), 2);
    lab.mesh.stop().await.unwrap();
}
