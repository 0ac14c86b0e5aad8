//! Packages that a user builds, or has as files.

use std::fs;
use std::path::Path;

use super::index::Lab;
use super::{WHEEL, run};
use crate::security::isolation::each_kind;
use crate::support::{code, gpuvine, node_program, text};

pub(super) const BACKEND: &str = include_str!("backend.py");

pub(super) const BUILD: &str =
    "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']\n";

pub(super) const PROJECT: &str =
    "[project]\nname = 'own'\nversion = '1.0'\nrequires-python = '>=3.8'\n";

const WORD: &str = "import tiny; print(tiny.word)";

/// Builds a wheel in this folder whose module `tiny` has this word. Its version is always the same.
fn build_wheel(folder: &Path, word: &str) {
    fs::create_dir_all(folder).unwrap();
    let code = WHEEL.replace("from sys import prefix", &format!("word = '{word}'"));
    let mut python = node_program("python3");
    assert!(python.args(["-c", &code]).current_dir(folder).status().unwrap().success());
}

fn uv(folder: &Path, arguments: &[&str]) {
    let mut uv = node_program("uv");
    uv.args(arguments).args(["--offline", "--no-cache"]);
    let output = uv.current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[deadline::test]
#[ignore = "slow"]
async fn each_element_of_an_array_has_the_files_that_the_build_writes() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let backend = format!(
        "{BACKEND}\nplain = build_editable\ndef build_editable(*arguments, **_):\n    \
         open('src/generated.py', 'w').close()\n    return plain(*arguments)\n"
    );
    let project = format!("{PROJECT}{BUILD}");
    let files = [
        ("pyproject.toml", &*project),
        ("backend.py", &backend),
        ("src/own.py", "import generated"),
        ("requirements.txt", "-e ."),
    ];
    let root = lab.project("project", &files);
    uv(&root, &["lock"]);
    for list in ["requirements.txt", "pyproject.toml", "uv.lock"] {
        let line = ["--array=0-3", "--deps", list, "python", "-c", "import own"];
        let (_, job, told) = lab.run(&root, &line).await;
        let waited = gpuvine(&lab.mesh.nodes[0], &["wait", job.trim()], b"").await;
        assert_eq!(code(&waited), 0, "{list}: {told} {}", text(&waited.stderr));
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_wheel_that_is_built_again_replaces_the_earlier_one() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let project =
        format!("{PROJECT}dependencies = ['tiny']\n[tool.uv]\nno-index = true\nfind-links = ['.']");
    let cases = [
        ("requirements.txt", "--no-index\n--find-links .\ntiny", "-eA="),
        ("requirements.txt", "--no-index\ntiny", "-ePIP_FIND_LINKS=."),
        ("requirements.txt", "./tiny-1.0-py3-none-any.whl", "-eA="),
        ("pyproject.toml", &project, "-eA="),
    ];
    for (number, (name, list, variable)) in cases.into_iter().enumerate() {
        let root = lab.project(&format!("project-{number}"), &[(name, list)]);
        for word in ["old", "new"] {
            build_wheel(&root, word);
            if name == "pyproject.toml" {
                uv(&root, &["lock"]);
            }
            let line = [variable, "python", "-c", WORD];
            let (_, printed, told) = run(&lab.mesh.nodes[0], &root, &line).await;
            assert_eq!(printed.trim(), word, "{list}: {told}");
        }
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_advice_for_a_build_that_needs_an_unlisted_package_works() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let backend = format!("import tiny\n{BACKEND}");
    let files =
        [("own/pyproject.toml", BUILD), ("own/backend.py", &backend), ("own/src/own.py", "")];
    let root = lab.project("project", &files);
    for (list, advice) in [("./own", "`NAME @ PATH`"), ("own @ ./own", "own = [\"tiny\"]")] {
        lab.project("project", &[("requirements.txt", list)]);
        let (code, _, told) = lab.run(&root, &["-Jbuild", "python", "-c", ""]).await;
        assert!(code == 125 && told.contains("[tool.uv.extra-build-dependencies]"), "{told}");
        assert!(told.contains(advice) && !told.contains("--no-build-isolation"), "{told}");
        let why = lab.mesh.nodes[0].output(&["why", "build"]).await.unwrap();
        assert!(why.contains("No module named 'tiny'"), "{why}");
    }
    let advised = "[tool.uv.extra-build-dependencies]\nown = [\"tiny\"]";
    lab.project("project", &[("pyproject.toml", advised)]);
    lab.python(&root, "import own").await;
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_build_imports_the_version_of_a_listed_package_with_which_it_will_run() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let backend = format!(
        "import tiny\n{BACKEND}\ndef build_wheel(folder, *_, **__):\n    \
         return build(folder, 'own.py', f'built_with = {{tiny.version!r}}')\n"
    );
    let files = [
        ("own/pyproject.toml", BUILD),
        ("own/backend.py", &backend),
        ("requirements.txt", "tiny==1.5\n./own"),
    ];
    let root = lab.project("project", &files);
    assert_eq!(lab.python(&root, "import own; print(own.built_with)").await, "1.5");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_wheel_outside_of_the_project_is_sent() {
    let Some(lab) = Lab::new(&[]).await else { return };
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let (root, downloads) = (mesh.root().join("project"), mesh.root().join("my downloads"));
        let wheel = downloads.join("tiny-1.0-py3-none-any.whl");
        fs::create_dir(&root).unwrap();
        fs::write(root.join("pyproject.toml"), PROJECT).unwrap();
        let address = wheel.to_str().unwrap().replace(' ', "%20");
        fs::write(root.join("frozen.txt"), format!("tiny @ file://{address}")).unwrap();
        build_wheel(&downloads, "");
        fs::write(downloads.join("of the node"), "").unwrap();
        let script = format!("{WORD}; import os; print(len(os.listdir({downloads:?})))");
        for (list, word) in [("uv.lock", "one"), ("frozen.txt", "two"), ("frozen.txt", "three")] {
            build_wheel(&downloads, word);
            if list == "uv.lock" {
                uv(&root, &["add", "--no-sync", wheel.to_str().unwrap()]);
            }
            let line = ["-dH", "--deps", list, "python", "-c", &script];
            let (code, job, told) = run(alpha, &root, &line).await;
            assert!(code == 0 && !told.contains("is not sent"), "{told}");
            // The node lacks the wheel, or has another one with its name.
            match word {
                "three" => build_wheel(&downloads, "of the node"),
                _ => fs::remove_file(&wheel).unwrap(),
            }
            alpha.output(&["release", job.trim()]).await.unwrap();
            gpuvine(alpha, &["wait", job.trim()], b"").await;
            let logs = gpuvine(alpha, &["logs", job.trim()], b"").await;
            assert_eq!(text(&logs.stdout), format!("{word}\n2\n"), "{logs:?}");
            assert_eq!(wheel.exists(), word == "three");
        }
    })
    .await;
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_way_to_send_an_ignored_wheel_is_named_and_works() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let wheel = "dist/tiny-1.0-py3-none-any.whl";
    let root =
        lab.project("project", &[("requirements.txt", wheel), (".gitignore", "dist\n*.whl")]);
    build_wheel(&root.join("dist"), "sent");
    let (_, _, told) = lab.run(&root, &["-qdH", "python"]).await;
    assert!(told.contains(&format!("add `!/dist` and `!/{wheel}` to .gpuvineignore")), "{told}");
    lab.project("project", &[(".gpuvineignore", &format!("!/dist\n!/{wheel}"))]);
    assert_eq!(lab.python(&root, WORD).await, "sent");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_frozen_list_installs_the_checkout_and_not_its_remote() {
    let Some(lab) = Lab::new(&["git"]).await else { return };
    let pyproject = format!("{PROJECT}{BUILD}");
    let remote = "ssh://git@127.0.0.1/lab/own.git@4f2a#egg=own";
    let cases = [
        (".", ".", format!("tiny==1.0\r\n-e git+{remote}\r\n")),
        (".", "python", format!("-e git+{remote}&subdirectory=python\ntiny==1.0")),
        ("libs/own", "libs/own", format!("--editable=git+{remote}\ntiny==1.0")),
    ];
    for (number, (repository, package, frozen)) in cases.into_iter().enumerate() {
        let name = format!("project-{number}");
        let lists = [("requirements.txt", "-r lists/frozen.txt"), ("lists/frozen.txt", &frozen)];
        let root = lab.project(&name, &lists);
        let files = [("pyproject.toml", &*pyproject), ("backend.py", BACKEND), ("src/own.py", "")];
        lab.project(&format!("{name}/{package}"), &files);
        let init = "git init -q && git remote add origin git@127.0.0.1:lab/own.git";
        let mut shell = node_program("sh");
        assert!(
            shell.args(["-c", init]).current_dir(root.join(repository)).status().unwrap().success()
        );

        for word in ["first", "edited"] {
            fs::write(root.join(package).join("src/own.py"), format!("word = '{word}'")).unwrap();
            let code = "import own, tiny, os; print(own.word, tiny.version, os.listdir('lists'))";
            assert_eq!(lab.python(&root, code).await, format!("{word} 1.0 ['frozen.txt']"));
        }
    }
    lab.mesh.stop().await.unwrap();
}
