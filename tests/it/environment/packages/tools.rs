//! What a job can do with its environment, and how nodes cope with installers and indexes.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::live::mesh::{Mesh, Program, View};

use super::index::Lab;
use super::run;
use crate::support::program;

#[deadline::test]
#[ignore = "slow"]
async fn every_way_to_install_in_a_job_installs_for_that_job_alone() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let index = format!("PIP_INDEX_URL={}/a", lab.url);
    for list in ["requirements.txt", "notes.txt"] {
        let root = lab.project(&format!("with-{list}"), &[(list, "")]);
        for installer in ["pip", "python -m pip", "uv pip"] {
            // The import fails first: the job before has installed the package only for itself.
            let line = format!(
                "! python -c 'import tiny' && {installer} install -q tiny==1.5 && \
                 python -c 'import tiny; print(tiny.version)'"
            );
            let (code, printed, told) = lab.run(&root, &["-e", &index, "sh", "-c", &line]).await;
            assert_eq!((code, &*printed), (0, "1.5\n"), "{list}, {installer}: {told}");
        }
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_next_job_has_the_compiled_modules_unless_a_job_has_changed_the_packages() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("kept", &[("requirements.txt", "tiny==1.0")]);
    let look = "import importlib.util as util, os\n\
                was_compiled = os.path.exists(util.find_spec('tiny').cached)\n\
                import tiny; print(was_compiled, tiny.version)";
    assert_eq!(lab.python(&root, look).await, "False 1.0");
    assert_eq!(lab.python(&root, look).await, "True 1.0");
    let patch = "sed -i s/1.0/7/ $(python -c 'import tiny; print(tiny.__file__)')";
    for change in [patch, "uv pip install -q tiny==1.5", "uv pip uninstall -q tiny"] {
        let (code, _, told) = lab.run(&root, &["sh", "-c", change]).await;
        assert_eq!(code, 0, "{change}: {told}");
        assert_eq!(lab.python(&root, look).await, "False 1.0", "{change}");
    }
    lab.project("kept", &[("requirements.txt", "tiny==1.5")]);
    assert_eq!(lab.python(&root, look).await, "False 1.5");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_job_without_a_list_has_the_packages_of_the_node() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let code = "import sys; print('\\n'.join(sys.path))";
    let mut python = std::process::Command::new("python3");
    let outside =
        python.args(["-sc", code]).env_clear().env("PATH", "/usr/local/bin:/usr/bin").output();
    let inside = lab.python(&lab.project("project", &[("notes.txt", "")]), code).await;
    for folder in String::from_utf8(outside.unwrap().stdout).unwrap().split_whitespace() {
        assert!(inside.lines().any(|line| line == folder), "{folder}: {inside}");
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_failed_import_names_the_list() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let listed = lab.project("listed", &[("requirements.txt", "tiny\n")]);
    let bare = lab.project("bare", &[("notes.txt", "")]);
    let of_list = "gpuvine: no module 'extra' in the packages of requirements.txt: add its package \
                   there, or choose another list with --deps FILE";
    let of_node = "gpuvine: no module 'extra' in the Python of alpha, and the job uses no list";
    let caught = "try: import extra\nexcept ImportError: print('out'); exit(3)";
    for (root, arguments, expected, hint) in [
        (&listed, ["-c", "print('out'); import extra"], (1, "out\n"), Some(of_list)),
        (&listed, ["-m", "extra"], (1, ""), Some(of_list)),
        (&bare, ["-c", "import extra"], (1, ""), Some(of_node)),
        (&listed, ["-c", caught], (3, "out\n"), None),
        (&listed, ["-m", "tiny"], (0, ""), None),
    ] {
        let (code, printed, told) =
            lab.run(root, &[&["--", "python"], &arguments[..]].concat()).await;
        assert_eq!((code, &*printed), expected, "{told}");
        let hints: Vec<_> =
            told.lines().filter(|it| it.starts_with("gpuvine: no module")).collect();
        assert_eq!(hints.len(), hint.iter().len(), "{told}");
        assert!(hint.is_none_or(|hint| hints[0].starts_with(hint)), "{told}");
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn the_uv_that_was_sent_wins_over_an_old_one() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let old = "#!/bin/sh\n[ $1 = --version ] && echo uv 0.4.30 && exit\nexit 2\n";
    let bin = lab.project("bin", &[("uv", old)]);
    fs::set_permissions(bin.join("uv"), fs::Permissions::from_mode(0o755)).unwrap();
    let root = lab.project("project", &[("requirements.txt", "tiny\n")]);
    let path = format!("PATH={}:/usr/bin:/bin", bin.display());
    let line = "command -v uv && uv pip install -q extra && python -c 'import extra, tiny'";
    let (code, uv, told) = lab.run(&root, &["-e", &path, "-e", "HOME=/", "sh", "-c", line]).await;
    assert!(code == 0 && uv.ends_with("/.gpuvine-uv/uv\n"), "{uv} {told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_busy_or_silent_index_is_a_problem_of_the_node() {
    for (list, why) in [
        ("tiny @ URL/busy/tiny-1.0-py3-none-any.whl", "lets it download no more now"),
        ("tiny @ URL/silent/tiny-1.0-py3-none-any.whl", "does not reach the network"),
    ] {
        let Some(lab) = Lab::new(&[]).await else { return };
        let root = lab.project("project", &[("requirements.txt", list)]);
        let line = ["-d", "-e", "UV_HTTP_RETRIES=0", "-e", "UV_HTTP_TIMEOUT=3", "--", "python"];
        assert_eq!(lab.run(&root, &line).await.0, 0);
        let waits = |view: &View| view.jobs.first()?.reason.as_ref()?.contains(why).then_some(());
        lab.mesh.nodes[0].until("the job waits for another node", waits).await.unwrap();
        lab.mesh.stop().await.unwrap();
    }
}

#[deadline::test]
async fn a_node_gets_the_installer_that_a_job_needs() {
    let Some(lab) = Lab::new(&["micromamba"]).await else { return };
    let list = "channels: [URL/channel, nodefaults]\ndependencies: [python]\n";
    for (file, installer) in [("environment.yml", "micromamba"), ("notes.txt", "uv")] {
        let root = lab.project(installer, &[(file, list)]);
        let line = format!("python -c '' && realpath \"$(command -v {installer})\"");
        let line = ["-e", "PATH=/usr/bin:/bin", "-e", "HOME=/", "sh", "-c", &line];
        let (code, path, told) = lab.run(&root, &line).await;
        assert!(code == 0 && path.contains("/.gpuvine-uv/"), "{path} {told}");
    }
    lab.mesh.stop().await.unwrap();
}

/// Tasks can write to the home of a user's daemon, and the daemon can read the node's keys.
#[deadline::test]
async fn a_daemon_runs_no_uv_that_a_task_could_have_written() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let script = "#!/bin/sh\n[ -n \"$GPUVINE_NODE\" ] || touch \"$0.outside\"\necho uv 0.1.0\n";
    let folder = lab.project("planted", &[("uv", script)]);
    let executable = fs::Permissions::from_mode(0o777);
    fs::set_permissions(folder.join("uv"), executable).unwrap();
    crate::live::mesh::share_with_tasks(&folder).unwrap();
    let path = format!("PATH={}:/usr/bin:/bin", folder.display());
    let prefix = vec![path.clone().into(), program().path.into()];
    let mut mesh = Mesh::empty().unwrap();
    let planted = Program { path: "/usr/bin/env".into(), prefix };
    mesh.add(&planted, "beta", &["--gpus", "none"]).await.unwrap();
    mesh.nodes[0].update(&program());
    let root = lab.project("project", &[("requirements.txt", "-i URL/a\ntiny\n")]);
    let line = ["-e", &path, "--", "python", "-c", "import tiny; print(tiny.version)"];
    let (code, printed, told) = run(&mesh.nodes[0], &root, &line).await;
    assert_eq!((code, &*printed), (0, "2.0\n"), "{told}");
    assert!(!folder.join("uv.outside").exists());
    mesh.stop().await.unwrap();
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn packages_come_through_the_proxy_of_the_daemon() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let prefix = vec![format!("http_proxy={}", lab.url).into(), program().path.into()];
    let mut behind = Mesh::empty().unwrap();
    let proxied = Program { path: "/usr/bin/env".into(), prefix };
    behind.add(&proxied, "beta", &["--gpus", "none"]).await.unwrap();
    behind.nodes[0].update(&program());
    // Nothing listens there, so only the proxy can answer.
    let root = lab.project("project", &[("requirements.txt", "-i http://127.0.0.1:1/a\ntiny\n")]);
    let line = ["--", "python", "-c", "import tiny; print(tiny.version)"];
    let (code, printed, told) = run(&behind.nodes[0], &root, &line).await;
    assert_eq!((code, &*printed), (0, "2.0\n"), "{told}");
    behind.stop().await.unwrap();
    lab.mesh.stop().await.unwrap();
}
