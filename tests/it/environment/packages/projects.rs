//! The ways in which projects declare and use their environments.

use super::index::Lab;
use crate::support::node_program;

const VERSION: &str = "import tiny; print(tiny.version)";

#[deadline::test]
#[ignore = "slow"]
async fn scripts_find_the_environment_where_their_user_has_it() {
    let Some(lab) = Lab::new(&["make"]).await else { return };
    let files = [
        ("requirements.txt", "tiny==1.5"),
        (".venv/pyvenv.cfg", ""),
        ("main.py", VERSION),
        ("Makefile", "train:\n\t@python main.py"),
        ("job", "set -e; . .venv/bin/activate; .venv/bin/python main.py; deactivate"),
    ];
    let root = lab.project("scripts", &files);
    for line in ["make train", "--out . bash job", ".venv/bin/python main.py"] {
        let (code, printed, told) = lab.run(&root, &Vec::from_iter(line.split(' '))).await;
        assert_eq!((code, &*printed), (0, "1.5\n"), "{line}: {told}");
        assert!(!told.contains("has written") && !told.contains("not copied"), "{told}");
    }
    assert_eq!(std::fs::read_dir(root.join(".venv")).unwrap().count(), 1);
    let line =
        ["-eHOME=/tmp", "python", "-c", "import os; os.system('echo $TORCHINDUCTOR_CACHE_DIR')"];
    assert_eq!(lab.run(&root, &line).await.1, "/tmp/.cache/torchinductor\n");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_kept_environment_is_unchanged_and_says_its_age() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let wheel = lab.mesh.root().join("index/a/tiny/tiny-2.0-py3-none-any.whl");
    let hidden = lab.mesh.root().join("unreleased");
    std::fs::rename(&wheel, &hidden).unwrap();
    let root = lab.project("one", &[("requirements.txt", "tiny")]);
    lab.python(&root, "import tiny; open(tiny.__file__, 'w').write('version = 0')").await;
    let other = lab.project("other", &[("requirements.txt", "tiny==1.5")]);
    assert_eq!([lab.python(&other, VERSION).await, lab.python(&root, VERSION).await], ["1.5"; 2]);
    std::fs::rename(hidden, wheel).unwrap();
    let (_, printed, told) = lab.run(&root, &["python", "-c", VERSION]).await;
    assert!(printed == "1.5\n" && told.contains(" ago; for newer ones: --refresh"), "{told}");
    assert_eq!(lab.run(&root, &["--refresh", "python", "-c", VERSION]).await.1, "2.0\n");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn poetry_and_pipenv_get_each_package_from_its_source() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let source = "[[tool.poetry.source]]\nname = 'our-lab'\nurl = 'URL/private/b'\npriority =";
    let platforms = "[{ url = 'URL/a/tiny/tiny-1.0-py3-none-any.whl', platform = 'darwin' }, \
        { url = 'URL/a/tiny/tiny-1.5-py3-none-any.whl', platform = 'linux' }]";
    let login = "-ePOETRY_HTTP_BASIC_OUR_LAB_";
    let login = [format!("{login}USERNAME=ada"), format!("{login}PASSWORD=secret")];
    for (wanted, priority, expected) in [
        ("{ version = '*', source = 'our-lab' }", "explicit", "1.2\n"),
        ("'*'", "explicit", "2.0\n"),
        ("'*'", "primary", "1.2\n"),
        (platforms, "explicit", "1.5\n"),
    ] {
        let project = format!("[tool.poetry.dependencies]\ntiny = {wanted}\n{source} '{priority}'");
        let root = lab.project("poetry", &[("pyproject.toml", &project)]);
        let (_, printed, told) =
            lab.run(&root, &[&login[0], &login[1], "python", "-c", VERSION]).await;
        assert_eq!(printed, expected, "{wanted}: {told}");
    }
    let root =
        lab.project("pipenv", &[("Pipfile", "[packages]\nupper = '*'\ntiny.version = '<2'")]);
    assert_eq!(lab.python(&root, VERSION).await, "1.5");
    lab.project("pipenv", &[("Pipfile.lock", r#"{"default": {"tiny": {"version": "==1.0"}}}"#)]);
    assert_eq!(lab.python(&root, VERSION).await, "1.0");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_lock_works_with_a_mirror_and_with_extras_in_an_array() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let project = "[project]\nname = 'x'\nversion = '1'\nrequires-python = '>=3.8'\n\
        dependencies = ['tiny<2']\noptional-dependencies.more = ['extra']";
    let root = lab.project("locked", &[("pyproject.toml", project)]);
    let mut lock = tokio::process::Command::from(node_program("uv"));
    lock.args(["lock", "-qn", "--default-index", &format!("{}/a", lab.url)]).current_dir(&root);
    assert!(lock.status().await.unwrap().success());
    let array = ["--array", "0-1", "uv", "run", "--extra", "more", "python", "-c", "import extra"];
    lab.mesh.nodes[0].output(&["wait", lab.run(&root, &array).await.1.trim()]).await.unwrap();
    std::fs::rename(lab.mesh.root().join("index/a"), lab.mesh.root().join("index/m")).unwrap();
    let mirror = format!("-eUV_DEFAULT_INDEX={}/m", lab.url);
    let line = [&mirror, "uv", "run", "python", "-c", VERSION];
    let (_, printed, told) = lab.run(&root, &line).await;
    assert_eq!(printed, "1.5\n", "{told}");
    lab.project("locked", &[("pyproject.toml", &project.replace("tiny<2", "upper"))]);
    assert_eq!(lab.run(&root, &line).await.0, 125);
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_way_to_send_a_neighbour_is_named_and_works() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let build = "[build-system]\nrequires = []\nbuild-backend = 'backend'\nbackend-path = ['.']";
    let files =
        [("pyproject.toml", build), ("backend.py", include_str!("backend.py")), ("src/own.py", "")];
    let library = lab.project("lablib", &files);
    let root = lab.project("user", &[("requirements.txt", "-e ../lablib")]);
    let (_, _, told) = lab.run(&root, &["-qdH", "python", "-c", "import own"]).await;
    let (option, path) = told.trim().split_once("; add ").unwrap().1.split_once(' ').unwrap();
    let (_, job, told) =
        lab.run(&root, &["-qdH", option, path, "python", "-c", "import own"]).await;
    assert_eq!(told, "");
    std::fs::remove_dir_all(library).unwrap();
    lab.mesh.nodes[0].output(&["release", job.trim()]).await.unwrap();
    lab.mesh.nodes[0].output(&["wait", job.trim()]).await.unwrap();
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_job_with_gpus_does_not_get_the_conda_packages_of_one_without() {
    let Some(mut lab) = Lab::new(&["micromamba"]).await else { return };
    lab.mesh.add(&crate::support::program(), "beta", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    lab.mesh.settle().await.unwrap();
    let list = "channels: [URL/channel, nodefaults]\ndependencies: [python]";
    let root = lab.project("conda", &[("environment.yml", list)]);
    let mut found = Vec::new();
    for gpus in ["-G0", "-G1", "-G1"] {
        let line = [gpus, "--node=beta", "python", "-c", "import sys; print(sys.prefix)"];
        found.push(lab.run(&root, &line).await.1);
    }
    assert!(
        found[0] != found[1] && found[1] == found[2] && found[1].contains("kept-"),
        "{found:?}"
    );
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn packages_are_downloaded_while_their_job_waits_for_a_gpu() {
    let Some(mut lab) = Lab::new(&[]).await else { return };
    lab.mesh.add(&crate::support::program(), "beta", &["--gpus", "sim:1xA100-80G"]).await.unwrap();
    lab.mesh.settle().await.unwrap();
    let root = lab.project("early", &[("requirements.txt", "tiny==1.5")]);
    let (_, first, _) =
        lab.run(&root, &["-d", "-G1", "--deps=none", "tail", "-f", "/dev/null"]).await;
    let (_, job, _) = lab.run(&root, &["-d", "-G1", "python", "-c", VERSION]).await;
    // The first job installs nothing, and keeps the only GPU until it is cancelled.
    let downloaded = "until ls tasks/caches/*/uv/wheels-v*/index/*/tiny/*.http; do sleep 0.1; done";
    let mut wait = tokio::process::Command::new("sh");
    wait.args(["-c", downloaded]).current_dir(&lab.mesh.nodes[1].dir).kill_on_drop(true);
    crate::support::call(&mut wait, b"").await.unwrap();
    let laptop = &lab.mesh.nodes[0];
    laptop.output(&["cancel", first.trim()]).await.unwrap();
    laptop.output(&["wait", job.trim()]).await.unwrap();
    assert_eq!(laptop.output(&["logs", "--stdout", job.trim()]).await.unwrap().trim(), "1.5");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_makefile_that_names_only_the_environment_gets_the_packages() {
    let Some(lab) = Lab::new(&["make"]).await else { return };
    let files = [
        ("requirements.txt", "tiny"),
        (".venv/pyvenv.cfg", ""),
        ("Makefile", "all:\n\tls .venv/lib/*/*/tiny*"),
    ];
    let (code, _, told) = lab.run(&lab.project("make", &files), &["make"]).await;
    assert_eq!(code, 0, "{told}");
    lab.mesh.stop().await.unwrap();
}
