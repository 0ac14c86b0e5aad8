//! Images with entry points, for other processors or with updates, and what they get of their node.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::{IMAGE, LAYOUT, project, run};
use crate::live::mesh::{Mesh, Program};
use crate::support::host::with_devices;
use crate::support::{call, code, mesh, node_program, program, root_or_skip, text};

/// Serves the image in `layout` under any name, and prints its port.
const REGISTRY: &str = r#"
import http.server, json
class Registry(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        digest = json.load(open("layout/index.json"))["manifests"][0]["digest"]
        digest = self.path if "/blobs/" in self.path else digest
        body = open("layout/blobs/sha256/" + digest.split(":")[1], "rb").read()
        self.send_response(200)
        self.send_header("Content-Type", "application/vnd.oci.image.manifest.v1+json")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)
server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Registry)
print(server.server_port, flush=True)
server.serve_forever()
"#;

/// Writes `image.tar` and `layout` again, with these changes to the image's configuration.
fn change_image(root: &Path, changes: &str) {
    let _ = fs::remove_dir_all(root.join("layout"));
    for script in [IMAGE, LAYOUT] {
        let mut python = node_program("python3");
        python.args(["-c", script]).env("CHANGES", changes).current_dir(root);
        assert!(python.status().unwrap().success());
    }
}

fn write_program(file: &Path, script: &str) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(file, Permissions::from_mode(0o755)).unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_entry_point_that_may_ignore_the_command_is_named_and_can_be_replaced() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, Some(root)) = (&mesh.nodes[0], project(&mesh)) else { return };
    change_image(&root, r#"{"config": {"Entrypoint": ["sh", "-c", "echo server"]}}"#);

    let (_, printed, told) = run(alpha, &root, &["cat", "/secret"], b"").await;
    let expected = "gpuvine: the image's entry point `sh -c 'echo server'` gets the command as its \
                    arguments; to run the command itself, add --entrypoint ''\n";
    assert_eq!((&*printed, &*told), ("server\n", expected));
    for line in [&["--entrypoint=", "cat", "/secret"][..], &["--entrypoint=cat", "--", "/secret"]] {
        assert_eq!(run(alpha, &root, line, b"").await, (0, "of the image".into(), String::new()));
    }

    change_image(&root, r#"{"config": {"Entrypoint": ["sh", "-c", "exec \"$@\"", "sh"]}}"#);
    let ran = run(alpha, &root, &["cat", "/secret"], b"").await;
    assert_eq!(ran, (0, "of the image".into(), String::new()));
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_image_for_another_processor_is_refused_with_the_platform_to_build_for() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, Some(root)) = (&mesh.nodes[0], project(&mesh)) else { return };
    change_image(&root, r#"{"architecture": "arm64"}"#);

    let (exit_code, _, told) = run(alpha, &root, &["cat", "/secret"], b"").await;
    let expected = "the image is for arm64, and the node is x86_64: build it with \
                    `--platform linux/amd64`";
    assert!(exit_code == 125 && told.contains(expected), "{told}");

    let docker = "case $1 in image) echo sha256:ab12 ;; save) exec tar -cC layout . ;; esac";
    write_program(&mesh.root().join("bin/docker"), docker);
    let mut submit = alpha.gpuvine(&["submit", "-G0", "--image", "no.registry/mine", "true"]);
    submit.env("PATH", format!("{}/bin:/usr/bin:/bin", mesh.root().display())).current_dir(&root);
    submit.env("XDG_CACHE_HOME", mesh.root().join("cache")).env("TMPDIR", mesh.root());
    let output = call(&mut submit, b"").await.unwrap();
    let expected = "gpuvine: no node fits this job: alpha is x86_64, and the image is for aarch64: \
                    build it with `--platform linux/amd64`\n";
    assert!(code(&output) == 2 && text(&output.stderr).ends_with(expected), "{output:?}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn docker_is_said_to_be_stopped_in_the_words_of_each_version() {
    let mesh = mesh(&[("alpha", "none")]).await;
    for words in [
        "Is the docker daemon running?",
        "check if the path is correct and if the daemon is running",
    ] {
        write_program(&mesh.root().join("bin/docker"), &format!("echo '{words}' >&2; exit 1"));
        let mut submit =
            mesh.nodes[0].gpuvine(&["submit", "-HG0", "--no-upload", "--image=mine", "true"]);
        let output = call(submit.env("PATH", mesh.root().join("bin")), b"").await.unwrap();
        assert!(text(&output.stderr).contains("if you have built it, start Docker"), "{output:?}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_gets_the_latest_image_of_its_tag_or_else_the_copy_of_its_node() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, Some(root)) = (&mesh.nodes[0], project(&mesh)) else { return };
    let mut registry = tokio::process::Command::from(node_program("python3"));
    registry.args(["-c", REGISTRY]).current_dir(&root).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut registry = registry.kill_on_drop(true).spawn().unwrap();
    let port = BufReader::new(registry.stdout.take().unwrap()).lines().next_line().await;
    let host = format!("127.0.0.1:{}", port.unwrap().unwrap());
    let settings = mesh.root().join("registries.conf");
    fs::write(&settings, format!("[[registry]]\nlocation = '{host}'\ninsecure = true\n")).unwrap();

    let image = format!("--image={host}/mine:v1");
    let variable = format!("--env=CONTAINERS_REGISTRIES_CONF={}", settings.display());
    let line = ["run", "-G0", "--no-upload", &image, &variable, "sh", "-c", "echo $BUILD"];
    let run_job = async || {
        let output = call(&mut alpha.gpuvine(&line), b"").await.unwrap();
        (text(&output.stdout), text(&output.stderr))
    };
    for build in ["1", "2"] {
        change_image(&root, &format!(r#"{{"config": {{"Env": ["BUILD={build}"]}}}}"#));
        let (printed, told) = run_job().await;
        assert_eq!(printed.trim(), build, "{told}");
    }

    registry.kill().await.unwrap();
    let (printed, told) = run_job().await;
    assert!(printed == "2\n" && told.contains("mine:v1, which may be outdated"), "{told}");
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_container_has_data_of_its_node_and_keeps_compiled_kernels() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let (alpha, Some(root)) = (&mesh.nodes[0], project(&mesh)) else { return };
    let data = crate::files::project(&mesh, "imagenet", &[("x", "data\n")]);
    let option = format!("--data=node:{}", data.display());
    let home = crate::files::project(&mesh, "home", &[(".nccl.conf", "NCCL_DEBUG=WARN")]);
    crate::live::mesh::share_with_tasks(&home).unwrap();
    let home = format!("--env=HOME={}", home.display());

    let script =
        "cat imagenet/x /etc/nccl.conf; c=$TORCHINDUCTOR_CACHE_DIR; cat $c 2>&-; echo kept > $c";
    for expected in ["data\nNCCL_DEBUG=WARN\n", "data\nNCCL_DEBUG=WARN\nkept\n"] {
        let (_, printed, told) =
            run(alpha, &root, &[&option, &home, "sh", "-c", script], b"").await;
        assert_eq!(printed, expected, "{told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn without_cdi_a_container_gets_the_files_for_graphics_and_the_settings_of_nccl() {
    let mut mesh = Mesh::empty().unwrap();
    if !root_or_skip("a test of GPUs in containers") {
        return;
    }
    let Some(root) = project(&mesh) else { return };
    // Like most versions, it fails if the device file for displays is missing.
    let toolkit =
        r#"case "$*" in *--display*) echo "stat failed: /dev/nvidia-modeset" >&2; exit 1 ;; esac"#;
    write_program(&mesh.root().join("bin/nvidia-container-cli"), toolkit);
    let script = format!(
        "set -e; (cd \"$0\"; {}; cp -a /etc etc; rm -rf etc/cdi; mount --bind etc /etc
        mkdir -p /etc/glvnd/egl_vendor.d; echo egl > /etc/glvnd/egl_vendor.d/10_nvidia.json
        echo NCCL_IB_HCA=mlx5 > /etc/nccl.conf); exec \"$@\"",
        with_devices("nvidiactl")
    );
    let words = ["--mount", "sh", "-c", &script].map(Into::into).into_iter();
    let prefix = words.chain([mesh.root().into(), program().path.into()]).collect();
    let machine = Program { path: "unshare".into(), prefix };
    mesh.add(&machine, "alpha", &["--gpus", "sim:1xA100-80G"]).await.unwrap();

    let path = format!("--env=PATH={}/bin:/usr/bin:/bin", mesh.root().display());
    let files = ["/usr/share/glvnd/egl_vendor.d/10_nvidia.json", "/etc/nccl.conf"];
    let options = [
        "run",
        "--image=docker-archive:image.tar",
        "-eNVIDIA_DRIVER_CAPABILITIES=all",
        &path,
        "cat",
    ];
    let mut command = mesh.nodes[0].gpuvine(&[&options[..], &files].concat());
    let output = call(command.current_dir(&root), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "egl\nNCCL_IB_HCA=mlx5\n\n", "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}
