//! A web server with package indexes and a conda channel, and a mesh that installs from it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::live::mesh::Mesh;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::run;
use crate::support::{node_program, on_all_nodes, program, skipped};

/// One node, and what `make_index.py` creates at `url`.
pub(super) struct Lab {
    pub(super) mesh: Mesh,
    pub(super) url: String,
}

impl Lab {
    /// `None` if this machine lacks uv, Python or one of these programs.
    pub(super) async fn new(programs: &[&str]) -> Option<Self> {
        let mut needed = ["uv", "python3"].iter().chain(programs);
        if let Some(missing) = needed.find(|program| !on_all_nodes(program)) {
            skipped(&format!(
                "a test of packages: it needs {missing} in /usr/local/bin or /usr/bin"
            ));
            return None;
        }
        let mesh = Mesh::start(&program(), &[("alpha", "none")]).await.unwrap();
        let root = mesh.root().join("index");
        fs::create_dir(&root).unwrap();
        let mut make = node_program("python3");
        make.args(["-c", include_str!("make_index.py")]);
        assert!(make.current_dir(&root).status().unwrap().success());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            loop {
                tokio::spawn(answer(listener.accept().await.unwrap().0, root.clone()));
            }
        });
        Some(Self { mesh, url })
    }

    /// Writes files into the project with this name. `URL` in them stands for the server.
    pub(super) fn project(&self, name: &str, files: &[(&str, &str)]) -> PathBuf {
        let root = self.mesh.root().join(name);
        for (path, text) in files {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("URL", &self.url)).unwrap();
        }
        root
    }

    /// The hash of a wheel, named like `a-tiny-1.0`.
    pub(super) fn hash(&self, wheel: &str) -> String {
        fs::read_to_string(self.mesh.root().join(format!("index/{wheel}.sha256"))).unwrap()
    }

    /// Runs a job for which the index `a` takes the place of PyPI.
    pub(super) async fn run(&self, project: &Path, line: &[&str]) -> (i32, String, String) {
        let index = format!("UV_DEFAULT_INDEX={}/a", self.url);
        run(&self.mesh.nodes[0], project, &[&["-e", &index], line].concat()).await
    }

    /// What Python code prints in a job that has to succeed.
    pub(super) async fn python(&self, project: &Path, code: &str) -> String {
        let (code, printed, told) = self.run(project, &["--", "python", "-c", code]).await;
        assert_eq!(code, 0, "{}: {told}", project.display());
        printed.trim().to_owned()
    }
}

/// Serves files and lists folders, also as a proxy. `/busy` and `/silent` do neither.
async fn answer(stream: TcpStream, root: PathBuf) -> Option<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        stream.read_line(&mut request).await.ok().filter(|length| *length > 0)?;
    }
    let target = request.split(' ').nth(1)?.trim_start_matches("http://");
    let path = target.split_once('/')?.1.replace("%2B", "+");
    // `ada:secret` in base64.
    let is_known = request.contains("YWRhOnNlY3JldA==");
    let file = root.join(path.strip_prefix("private/").filter(|_| is_known).unwrap_or(&path));
    let listing = fs::read_dir(&file).map(|entries| {
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.map(|name| format!("<a href=\"{name}\">{name}</a>")).collect::<Vec<_>>().concat()
    });
    let (status, body) = match listing.map(String::into_bytes).or_else(|_| fs::read(&file)) {
        Ok(body) => ("200 OK", body),
        Err(_) if path.starts_with("private") && !is_known => ("401 Unauthorized", Vec::new()),
        Err(_) if path.starts_with("busy") => ("429 Too Many Requests", Vec::new()),
        Err(_) if path.starts_with("silent") => {
            let start = "HTTP/1.1 200 OK\r\nContent-Length: 99999\r\n\r\nPK";
            stream.write_all(start.as_bytes()).await.ok()?;
            return stream.read_line(&mut request).await.ok().map(drop);
        }
        Err(_) => ("404 Not Found", Vec::new()),
    };
    let kind = if file.is_dir() { "text/html" } else { "application/octet-stream" };
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\
         Connection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.ok()?;
    stream.write_all(if request.starts_with("HEAD") { &[] } else { &body }).await.ok()
}
