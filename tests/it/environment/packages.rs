//! Python packages that a job needs are installed on the node that runs it.
//!
//! The packages are in the projects or in a local index, so that no test needs a network.

mod builds;
mod following;
mod gpus;
mod index;
mod lists;
mod projects;
mod shells;
mod tools;
mod torch;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::live::mesh::{Mesh, Node, View};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{Fifo, call, code, gpuvine, mesh, node_program, on_all_nodes, skipped, text};

/// Creates a wheel in the current folder. It has one module, `tiny`.
const WHEEL: &str = r#"
import zipfile
with zipfile.ZipFile("tiny-1.0-py3-none-any.whl", "w") as wheel:
    wheel.writestr("tiny.py", "from sys import prefix\n")
    about = "tiny-1.0.dist-info/"
    wheel.writestr(about + "METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1.0\n")
    wheel.writestr(about + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    wheel.writestr(about + "RECORD", "")
"#;

/// Prints where the environment is.
const SCRIPT: &str = "import tiny; print(tiny.prefix)";

/// A folder with the wheel and these files. `None` if something is missing on this machine.
fn project(mesh: &Mesh, files: &[(&str, &str)]) -> Option<PathBuf> {
    if !["uv", "python3"].into_iter().all(on_all_nodes) {
        skipped("a test of Python packages: it needs uv and python3 in /usr/local/bin or /usr/bin");
        return None;
    }
    let root = mesh.root().join("project");
    fs::create_dir(&root).unwrap();
    let mut python = node_program("python3");
    assert!(python.args(["-c", WHEEL]).current_dir(&root).status().unwrap().success());
    for (path, text) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    Some(root)
}

/// Gives a project a package whose build runs these statements of Python on the node with this
/// name. Returns false if something is missing on this machine.
pub(crate) fn add_slow_build(project: &Path, (node, statements): (&str, &str)) -> bool {
    if !["uv", "python3"].into_iter().all(on_all_nodes) {
        skipped("a test of Python packages: it needs uv and python3 in /usr/local/bin or /usr/bin");
        return false;
    }
    let backend = format!(
        "{}\nimport time\nif os.environ['GPUVINE_NODE'] == '{node}':\n    {statements}\n",
        builds::BACKEND
    );
    fs::create_dir_all(project.join("own/src")).unwrap();
    for (path, text) in [
        ("own/pyproject.toml", format!("{}{}", builds::PROJECT, builds::BUILD)),
        ("own/backend.py", backend),
        ("own/src/own.py", String::new()),
        ("requirements.txt", "./own\n".into()),
    ] {
        fs::write(project.join(path), text).unwrap();
    }
    true
}

#[deadline::test]
#[ignore = "slow"]
async fn the_commands_of_several_nodes_begin_after_all_have_installed() {
    let mesh = mesh(&[("alpha", "sim:1xT4-16G"), ("beta", "sim:1xT4-16G")]).await;
    let root = crate::files::project(&mesh, "project", &[]);
    let built = mesh.root().join("built");
    fs::write(&built, "").unwrap();
    crate::live::mesh::share_with_tasks(&built).unwrap();
    let slow = format!("time.sleep(3); open({built:?}, 'w').write('beta has it\\n')");
    if !add_slow_build(&root, ("beta", &slow)) {
        return;
    }

    let line = ["-G1", "-N2", "--deps", "requirements.txt", "cat", built.to_str().unwrap()];
    let (code, printed, told) = run(&mesh.nodes[0], &root, &line).await;

    assert_eq!((code, printed.matches("beta has it").count()), (0, 2), "{printed}{told}");
    mesh.stop().await.unwrap();
}

/// Runs a command in a project. Returns its exit code and outputs.
async fn run(node: &Node, folder: &Path, line: &[&str]) -> (i32, String, String) {
    let has_gpus = line.iter().any(|word| word.starts_with("-G"));
    let line = [if has_gpus { &["run"][..] } else { &["run", "-G0"] }, line].concat();
    let output = call(node.gpuvine(&line).current_dir(folder), b"").await.unwrap();
    (code(&output), text(&output.stdout), text(&output.stderr))
}

#[deadline::test]
async fn a_job_has_the_packages_of_its_project() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let metadata = format!(
        "# /// script\n# dependencies = ['tiny']\n# [tool.uv.sources]\n\
         # tiny = {{ path = 'tiny-1.0-py3-none-any.whl' }}\n# ///\n{SCRIPT}"
    );
    let files = [
        ("requirements.txt", "./tiny-1.0-py3-none-any.whl\n"),
        ("src/main.py", SCRIPT),
        ("script.py", &metadata),
        (
            "locked/pyproject.toml",
            "[project]\nname = 'x'\nversion = '1'\nrequires-python = '>=3.8'\n\
             dependencies = ['tiny']\n[tool.uv.sources]\n\
             tiny = { path = '../tiny-1.0-py3-none-any.whl' }\n",
        ),
        ("locked/main.py", SCRIPT),
        ("broken.txt", "--no-index\nnonesuch==7\n"),
    ];
    let Some(root) = project(&mesh, &files) else { return };
    fs::create_dir(root.join(".git")).unwrap();
    let mut lock = node_program("uv");
    let lock = lock.args(["lock", "--offline"]).current_dir(root.join("locked")).output().unwrap();
    assert!(lock.status.success(), "{}", text(&lock.stderr));

    let cases: [(&str, &[&str], &str); 5] = [
        ("src", &["main.py"], "../requirements.txt"),
        ("src", &["-v", "--", "sh", "-c", "exec python -m main"], "../requirements.txt"),
        ("", &["script.py"], "./script.py"),
        ("locked", &["main.py"], "uv.lock"),
        ("", &["--deps", "locked/uv.lock", "src/main.py"], "locked/uv.lock"),
    ];
    for (folder, line, list) in cases {
        let (code, prefix, told) = run(alpha, &root.join(folder), line).await;
        assert_eq!(code, 0, "{line:?}: {told}");
        assert!(prefix.contains("/caches/"), "{prefix}");
        assert!(told.contains(&format!("Python packages: {list};")), "{told}");
    }
    let mut waits = alpha.gpuvine(&["run", "-q", "-G0", "--name", "joined", "main.py"]);
    let script = format!("{SCRIPT}; import sys; sys.stdout.flush(); sys.stdin.read()");
    fs::write(root.join("src/main.py"), script).unwrap();
    waits.current_dir(root.join("src")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut waits = waits.spawn().unwrap();
    let mut prefix = String::new();
    let mut output = BufReader::new(waits.stdout.as_mut().unwrap());
    output.read_line(&mut prefix).await.unwrap();
    // A command that joins the job has its packages, too.
    let output = gpuvine(alpha, &["exec", "joined", "--", "python", "-c", SCRIPT], b"").await;
    assert_eq!(text(&output.stdout), prefix, "{output:?}");
    waits.kill().await.unwrap();
    fs::write(root.join("src/main.py"), SCRIPT).unwrap();
    let (code, _, told) = run(alpha, &root.join("src"), &["--deps", "none", "main.py"]).await;
    assert!(code == 1 && told.contains("No module named 'tiny'"), "{told}");
    let broken = ["--name", "broken", "--deps", "broken.txt", "src/main.py"];
    let (code, _, told) = run(alpha, &root, &broken).await;
    assert_eq!(code, 125, "{told}");
    assert!(told.contains("cannot install the packages of broken.txt, so the command"), "{told}");
    // Before the fix, it was only an exit code.
    let why = alpha.output(&["why", "broken"]).await.unwrap();
    assert!(why.contains("packages of broken.txt: No solution found") && why.contains("nonesuch"));
    let without = ["run", "-G0", "-d", "-e", "PATH=/nonexistent", "-e", "HOME=/", "src/main.py"];
    let mut submit = alpha.gpuvine(&without);
    // Its user has none, too.
    submit.current_dir(&root).env("PATH", "/nonexistent").env("HOME", "/");
    assert!(call(&mut submit, b"").await.unwrap().status.success());
    let is_refused = |view: &View| {
        let reasons = view.jobs.iter().filter_map(|job| job.reason.as_ref());
        reasons.into_iter().find(|reason| reason.contains("alpha refused: it has no uv")).map(drop)
    };
    alpha.until("the user knows what is missing", is_refused).await.unwrap();
    mesh.stop().await.unwrap();
}

/// The script, a module and data beside it, its packages, and its result.
#[deadline::test]
#[ignore = "slow"]
async fn one_command_runs_a_script_on_another_machine_with_all_that_it_needs() {
    let mesh = mesh(&[("alpha", "none"), ("laptop", "none")]).await;
    let laptop = &mesh.nodes[1];
    let script = "# /// script\n# dependencies = ['tiny']\n# [tool.uv.sources]\n\
                  # tiny = { path = 'tiny-1.0-py3-none-any.whl' }\n# ///\n\
                  import near, tiny\nopen('result', 'w').write(near.twice(open('data').read()))";
    let files = [("train.py", script), ("near.py", "def twice(it): return 2 * it"), ("data", "ab")];
    let Some(root) = project(&mesh, &files) else { return };
    // The other machine has no uv, and gets it.
    let bin = mesh.root().join("bin");
    fs::create_dir(&bin).unwrap();
    let python = ["/usr/local/bin/python3", "/usr/bin/python3"];
    let python = python.into_iter().find(|it| Path::new(it).exists()).unwrap();
    std::os::unix::fs::symlink(python, bin.join("python3")).unwrap();
    let path = format!("PATH={}", bin.display());
    let line = ["--node", "alpha", "-e", &path, "-e", "HOME=/", "--out", "result", "train.py"];
    let (code, _, told) = run(laptop, &root, &line).await;
    assert_eq!(code, 0, "{told}");
    assert_eq!(fs::read_to_string(root.join("result")).unwrap(), "abab");
    mesh.stop().await.unwrap();
}

/// Before the fix, it ended one job after the other within seconds.
#[deadline::test]
#[ignore = "slow"]
async fn a_job_leaves_a_node_that_does_not_reach_the_package_index() {
    let mesh = mesh(&[("alpha", "none"), ("beta", "none")]).await;
    let alpha = &mesh.nodes[0];
    let script = "import sys, tiny; print(sys.stdin.read())";
    let files = [("requirements.txt", "--find-links .\ntiny\n"), ("main.py", script)];
    let Some(root) = project(&mesh, &files) else { return };
    // The first node that installs something has no network.
    let (offline, bin) = (mesh.root().join("offline"), mesh.root().join("bin"));
    let uv = format!(
        "#!/bin/sh\n[ -s {offline:?} ] || echo $GPUVINE_NODE > {offline:?}\n\
         if [ $(cat {offline:?}) = $GPUVINE_NODE ]\n\
         then export UV_DEFAULT_INDEX=http://127.0.0.1:1/ UV_HTTP_RETRIES=0\n\
         else case \"$*\" in *pip*) set -- \"$@\" --no-index;; esac; fi\nPATH=/usr/local/bin:/usr/bin:/bin exec uv \"$@\"\n"
    );
    fs::create_dir(&bin).unwrap();
    for (path, text, mode) in [(&offline, "", 0o666), (&bin.join("uv"), &*uv, 0o755)] {
        fs::write(path, text).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(mode);
        fs::set_permissions(path, mode).unwrap();
    }
    let path = format!("PATH={}:/usr/local/bin:/usr/bin:/bin", bin.display());
    let mut command = alpha.gpuvine(&["run", "-G0", "-e", &path, "--name", "llama", "main.py"]);
    let output = call(command.current_dir(&root), b"all of its input").await.unwrap();
    let told = text(&output.stderr);
    assert_eq!((code(&output), &*text(&output.stdout)), (0, "all of its input\n"), "{told}");
    let offline = fs::read_to_string(&offline).unwrap();
    let problem = format!("{} cannot install the packages of requirements.txt: it", offline.trim());
    assert!(told.contains(&problem) && told.matches(" runs on ").count() == 2, "{told}");
    mesh.stop().await.unwrap();
}

/// Each element that takes long is a task of its own.
#[deadline::test]
async fn the_elements_of_an_array_share_an_environment() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let files = [("requirements.txt", "./tiny-1.0-py3-none-any.whl\n"), ("main.py", SCRIPT)];
    let Some(root) = project(&mesh, &files) else { return };
    let (_, job, told) = run(alpha, &root, &["--array", "0-3", "main.py"]).await;
    let job = job.trim();
    let waited = gpuvine(alpha, &["wait", job], b"").await;
    assert_eq!(code(&waited), 0, "{told} {}", text(&waited.stderr));
    for index in 0..4 {
        let prefix = alpha.output(&["logs", &format!("{job}.{index}")]).await.unwrap();
        assert!(prefix.trim().ends_with(&format!("/{job}/venv")), "{prefix}");
    }
    mesh.stop().await.unwrap();
}

/// What is installed can be code of a stranger, which runs for as long as it wants.
#[deadline::test]
async fn a_job_can_be_cancelled_while_its_packages_are_installed() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let alpha = &mesh.nodes[0];
    let begun = Fifo::new(mesh.root().join("begun"));
    let build = format!(
        "import os, time\ndef build_wheel(*_):\n    os.write(os.open({:?}, os.O_WRONLY), b'x')\n    \
         time.sleep(7773)\n",
        begun.path
    );
    let files = [
        ("requirements.txt", "./slow\n"),
        (
            "slow/pyproject.toml",
            "[project]\nname = 'slow'\nversion = '1'\n[build-system]\nrequires = []\n\
             build-backend = 'build'\nbackend-path = ['.']\n",
        ),
        ("slow/build.py", &build),
    ];
    let Some(root) = project(&mesh, &files) else { return };
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o666);
    fs::set_permissions(&begun.path, open).unwrap();
    let (submitted, _, told) = run(alpha, &root, &["-d", "--name", "llama", "--", "python"]).await;
    assert_eq!(submitted, 0, "{told}");
    begun.written().await;
    assert_eq!(code(&gpuvine(alpha, &["cancel", "llama"], b"").await), 0);
    // It has ended when none of its processes is left.
    assert_eq!(code(&gpuvine(alpha, &["wait", "llama"], b"").await), 143);
    mesh.stop().await.unwrap();
}
