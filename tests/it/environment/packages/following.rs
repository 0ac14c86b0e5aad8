//! The packages of a job follow the environment that works on its user's machine.

use std::fs;
use std::path::Path;

use super::builds::{BACKEND, BUILD, PROJECT};
use super::index::Lab;
use crate::files::inference::question::in_terminal;
use crate::support::{call, code, node_program, text};

/// Prints the installed packages. setuptools comes with some versions of Python.
const INSTALLED: &str = "import importlib.metadata as m; \
    print(*sorted(f'{d.name}=={d.version}' for d in m.distributions() if d.name != 'setuptools'))";

impl Lab {
    /// Runs a shell script as the user would, with the index `a` in the place of PyPI.
    pub(super) async fn locally(&self, folder: &Path, script: &str) {
        let mut shell = node_program("sh");
        shell.args(["-ec", &script.replace("URL", &self.url)]).current_dir(folder);
        shell.env("UV_DEFAULT_INDEX", format!("{}/a", self.url)).env("UV_NO_CACHE", "1");
        shell.env("MAMBA_ROOT_PREFIX", self.mesh.root().join("mamba"));
        shell.env("HOME", self.mesh.root()).env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX");
        let output = tokio::process::Command::from(shell).output().await.unwrap();
        assert!(output.status.success(), "{script}: {}", text(&output.stderr));
    }

    /// The packages of a job with these options, and what gpuvine has said.
    async fn installed(&self, project: &Path, options: &[&str]) -> (String, String) {
        let (code, printed, told) =
            self.run(project, &[options, &["python", "-c", INSTALLED]].concat()).await;
        assert_eq!(code, 0, "{told}");
        (printed.trim().to_owned(), told)
    }

    /// What Python code prints with `--auto` if a variable names the active environment.
    async fn activated(&self, project: &Path, variable: (&str, &Path), python: &str) -> String {
        let index = format!("UV_DEFAULT_INDEX={}/a", self.url);
        let line = ["run", "-G0", "--auto", "-e", &index, "python", "-c", python];
        let mut run = self.mesh.nodes[0].gpuvine(&line);
        let output = call(run.current_dir(project).env(variable.0, variable.1), b"").await.unwrap();
        assert_eq!(code(&output), 0, "{}", text(&output.stderr));
        text(&output.stdout).trim().to_owned()
    }
}

#[deadline::test]
async fn a_job_has_the_users_versions_and_after_a_yes_also_the_unlisted_packages() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("project", &[("requirements.txt", "upper")]);
    lab.locally(&root, "uv venv; uv pip install upper tiny==1.5 extra").await;

    let (packages, told) = lab.installed(&root, &[]).await;
    assert_eq!(packages, "tiny==1.5 upper==1.0");
    assert!(told.contains("the job runs without extra; to add what it has here: --auto"), "{told}");
    assert_eq!(lab.installed(&root, &["--auto"]).await.0, "extra==1.0 tiny==1.5 upper==1.0");
    assert_eq!(lab.installed(&root, &["--no-auto"]).await.0, "tiny==2.0 upper==1.0");
    let typed = ["--auto", "--deps", "requirements.txt"];
    assert_eq!(lab.installed(&root, &typed).await.0, "tiny==2.0 upper==1.0");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn python_ignores_the_comment_of_a_script_that_runs_in_the_users_environment() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let script =
        "# /// script\n# dependencies = ['upper']\n# ///\nimport tiny; print(tiny.version)";
    let root = lab.project("project", &[("scripts/sft.py", script)]);
    let version = async |command: &[&str]| {
        let (code, printed, told) = lab.run(&root, &[command, &["scripts/sft.py"]].concat()).await;
        assert_eq!(code, 0, "{told}");
        printed
    };

    assert_eq!(version(&["python"]).await, "2.0\n");
    lab.locally(&root, "uv venv; uv pip install extra").await;
    assert_eq!(version(&["python"]).await, "2.0\n");
    lab.locally(&root, "uv pip install upper tiny==1.5").await;
    assert_eq!(version(&["python"]).await, "1.5\n");
    assert_eq!(version(&["uv", "run"]).await, "2.0\n");

    let with_mistake = script.replace("'upper']", "upper").replace("tiny.version", "'ran'");
    fs::write(root.join("scripts/sft.py"), with_mistake.replace("import tiny; ", "")).unwrap();
    assert_eq!(version(&["python"]).await, "ran\n");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_script_can_activate_an_environment_with_any_name() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let script = "set -e; . myenv/bin/activate; python -c 'import tiny; print(tiny.version)'";
    let files =
        [("requirements.txt", "tiny"), ("run.sh", script), ("far.sh", "\n. ../far/bin/activate")];
    let root = lab.project("project", &files);
    lab.locally(&root, "uv venv ../far; uv venv myenv; uv pip install -p myenv tiny==1.5").await;

    let by_variable = format!("E=myenv; {}", script.replace("myenv", "$E"));
    let directly = ["myenv/bin/python", "-c", "import tiny; print(tiny.version)"];
    for line in [&["bash", "run.sh"][..], &["bash", "-c", &by_variable], &directly] {
        let (_, printed, told) = lab.run(&root, line).await;
        assert_eq!(printed, "1.5\n", "{line:?}: {told}");
    }
    let (_, _, told) = lab.run(&root, &["bash", "far.sh"]).await;
    assert!(
        told.contains("far.sh line 2 activates an environment outside of the project"),
        "{told}"
    );
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_wheel_at_a_url_is_installed_again_after_it_was_rebuilt() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let rebuild = "import sys, zipfile
with zipfile.ZipFile('index/b/tiny/tiny-1.2-py3-none-any.whl', 'a') as wheel:
    wheel.writestr(f'build_{sys.argv[1]}.py', '')";
    let url = "URL/b/tiny/tiny-1.2-py3-none-any.whl";
    let mut builds = 0..;
    for (number, list) in [url, &format!("tiny @ {url}")].into_iter().enumerate() {
        let root = lab.project(&format!("project-{number}"), &[("requirements.txt", list)]);
        for build in builds.by_ref().take(2) {
            let mut python = node_program("python3");
            python.args(["-c", rebuild, &build.to_string()]).current_dir(lab.mesh.root());
            assert!(python.status().unwrap().success());
            lab.python(&root, &format!("import build_{build}")).await;
        }
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_hint_for_a_missing_module_has_the_command_that_installs_it() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("project", &[("main.py", "import upper; print(upper.version)")]);
    lab.locally(&root, "uv venv; uv pip install upper").await;

    let (exit_code, _, told) = lab.run(&root, &["python3", "main.py"]).await;
    assert!(exit_code == 1 && told.contains(".venv has upper, but the job did not"), "{told}");
    let advice = told.lines().find_map(|line| line.split_once("install them: gpuvine ")).unwrap().1;
    let mut rerun = lab.mesh.nodes[0].gpuvine(&advice.split(' ').collect::<Vec<_>>());
    let output = call(rerun.current_dir(&root), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "1.0\n", "{}", text(&output.stderr));
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_packages_of_a_mac_or_of_a_cpu_become_those_of_the_node() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let mac = lab.project("mac", &[("main.py", "")]);
    let install = "uv venv; uv pip install --python-platform macos engine metal tiny==1.5";
    lab.locally(&mac, &format!("{install}; ls .venv/lib/*/*/appnope.py")).await;
    let (packages, told) = lab.installed(&mac, &["--auto"]).await;
    assert_eq!(packages, "cuda==1.0 engine==1.0 extra==1.0 tiny==1.5");
    assert!(told.contains("the job starts without metal 1.0"), "{told}");

    let cpu = lab.project("cpu", &[("requirements.txt", "tiny")]);
    lab.locally(&cpu, "uv venv; uv pip install --default-index URL/b tiny==1.0+cpu").await;
    assert_eq!(lab.installed(&cpu, &[]).await.0, "tiny==1.0");
    lab.locally(&cpu, "uv pip freeze > requirements.txt; grep +cpu requirements.txt").await;
    assert_eq!(lab.installed(&cpu, &[]).await.0, "tiny==1.0");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_version_that_the_node_cannot_get_gives_way_to_the_list() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("project", &[("requirements.txt", "tiny")]);
    lab.locally(&root, "uv venv; uv pip install --default-index URL/b tiny==1.2").await;
    let (packages, told) = lab.installed(&root, &[]).await;
    assert_eq!(packages, "tiny==2.0");
    assert!(told.contains("the job has other versions than your tiny 1.2"), "{told}");

    // The user has edited the list since the installation.
    lab.locally(&root, "uv pip install tiny==1.0; echo 'tiny>=1.5,<2' > requirements.txt").await;
    assert_eq!(lab.installed(&root, &[]).await.0, "tiny==1.5");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn what_is_installed_wins_over_the_metadata_of_a_package() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("project", &[("requirements.txt", "strict")]);
    lab.locally(&root, "uv venv; uv pip install --no-deps strict tiny==2.0").await;
    let (packages, told) = lab.installed(&root, &[]).await;
    assert_eq!(packages, "strict==1.0 tiny==2.0");
    assert!(told.contains("tiny 2.0 like your environment, although a package asks"), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_unlisted_package_is_built_only_after_a_question_has_named_it() {
    let Some(lab) = Lab::new(&["script"]).await else { return };
    let about = "Metadata-Version: 2.2\nName: own\nVersion: 1.0\n";
    let files = [
        ("pyproject.toml", &*format!("{PROJECT}{BUILD}")),
        ("backend.py", BACKEND),
        ("src/own.py", ""),
        ("PKG-INFO", about),
    ];
    lab.project("own-1.0", &files);
    let publish = "mkdir index/a/own; tar czf index/a/own/own-1.0.tar.gz own-1.0";
    lab.locally(lab.mesh.root(), publish).await;
    let root = lab.project("project", &[("main.py", INSTALLED)]);
    lab.locally(&root, "uv venv; uv pip install own extra").await;

    let (packages, told) = lab.installed(&root, &["--auto"]).await;
    assert_eq!(packages, "extra==1.0");
    assert!(told.contains("the job starts without own 1.0"), "{told}");

    let line = format!("run -G0 -e UV_DEFAULT_INDEX={}/a python main.py", lab.url);
    let shown = in_terminal(&lab.mesh.nodes[0], &root, &line, "\n").await;
    assert!(shown.contains("your packages extra and own") && shown.contains("own==1.0"), "{shown}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn editable_packages_have_the_users_edits() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let project = format!("{PROJECT}{BUILD}");
    let package = [("pyproject.toml", &*project), ("backend.py", BACKEND), ("src/own.py", "")];
    let own = lab.project("own", &[&package[..], &[("requirements.txt", "tiny")]].concat());
    lab.locally(&own, "uv venv; uv pip install tiny -e .; echo 'word = 1' > src/own.py").await;
    let word = "import own; print(own.word)";
    assert_eq!(lab.python(&own, word).await, "1");

    let user = lab.project("user", &[("requirements.txt", "tiny")]);
    // Like setuptools, this build writes its metadata beside the sources.
    let build = "os.makedirs('src/own.egg-info', exist_ok=True); open('src/own.egg-info/a', 'w')";
    fs::write(own.join("backend.py"), format!("{BACKEND}\n{build}")).unwrap();
    lab.locally(&user, "uv venv; uv pip install tiny -e ../own").await;
    for number in ["2", "3"] {
        fs::write(own.join("src/own.py"), format!("word = {number}")).unwrap();
        let (_, printed, told) = lab.run(&user, &["--auto", "python", "-c", word]).await;
        assert_eq!(printed.trim(), number, "{told}");
    }

    // No list names this program.
    fs::write(own.join("src/own.py"), "def main(): print(4)").unwrap();
    let (_, printed, told) = lab.run(&user, &["--auto", "own"]).await;
    assert_eq!(printed, "4\n", "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_lock_file_has_the_versions_and_the_environment_has_the_extras() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let project = format!(
        "{PROJECT}dependencies = ['tiny']\n[project.optional-dependencies]\ntrain = ['upper']\n\
         mac = ['appnope']\n[dependency-groups]\nplots = ['extra']\n"
    );
    let root = lab.project("project", &[("pyproject.toml", &project)]);
    lab.locally(&root, "uv sync --extra train --group plots; uv pip install tiny==1.0").await;
    assert_eq!(lab.installed(&root, &[]).await.0, "tiny==2.0");
    assert_eq!(lab.installed(&root, &["--auto"]).await.0, "extra==1.0 tiny==2.0 upper==1.0");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn only_an_environment_of_the_project_is_followed_and_none_is_run() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("project", &[("requirements.txt", "tiny")]);
    let active = lab.mesh.root().join("active");
    let witness = lab.mesh.root().join("witness");
    let script = format!(
        "uv venv active; uv pip install -p active tiny==1.5 extra; rm active/bin/python*
        echo 'touch {}' > active/bin/python; chmod +x active/bin/python",
        witness.display()
    );
    lab.locally(lab.mesh.root(), &script).await;
    let packages = lab.activated(&root, ("VIRTUAL_ENV", &active), INSTALLED).await;
    assert_eq!(packages, "extra==1.0 tiny==1.5");
    assert!(!witness.exists());

    for (variable, sign) in [("VIRTUAL_ENV", "uv-receipt.toml"), ("CONDA_PREFIX", "condabin")] {
        fs::write(active.join(sign), "").unwrap();
        assert_eq!(lab.activated(&root, (variable, &active), INSTALLED).await, "tiny==2.0");
        fs::remove_file(active.join(sign)).unwrap();
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_conda_environment_gives_the_packages_of_conda_and_of_pip() {
    let Some(lab) = Lab::new(&["micromamba"]).await else { return };
    let root = lab.project("project", &[("main.py", "")]);
    let create = "micromamba create -y -p ./lab --override-channels -c URL/channel python greeting
        uv pip install -p lab/bin/python tiny==1.5";
    lab.locally(lab.mesh.root(), create).await;

    let prefix = lab.mesh.root().join("lab");
    let both = "import os, tiny; print(os.environ['WORD'], tiny.version)";
    assert_eq!(lab.activated(&root, ("CONDA_PREFIX", &prefix), both).await, "hello 1.5");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_git_dependency_that_needs_a_login_names_the_way_with_a_secret() {
    let Some(lab) = Lab::new(&["git"]).await else { return };
    let root = lab.project("project", &[("requirements.txt", "own @ git+URL/private/own.git")]);
    let (code, _, told) = lab.run(&root, &["python", "-c", ""]).await;
    assert!(code == 125 && told.contains("`gpuvine secret set GIT_TOKEN`"), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn an_environment_replaces_a_list_that_its_user_has_not_installed_and_the_node_cannot() {
    let Some(lab) = Lab::new(&["micromamba"]).await else { return };
    let project = format!("{PROJECT}{BUILD}");
    let package = [("pyproject.toml", &*project), ("backend.py", BACKEND), ("src/own.py", "")];
    let for_conda = "channels: [URL/channel]\ndependencies:\n  - python\n  - nonesuch\n";
    let conda = "micromamba create -y -p ./.venv --override-channels -c URL/channel python";
    for (name, list, create) in
        [("requirements.txt", "upper\nnonesuch", "uv venv"), ("environment.yml", for_conda, conda)]
    {
        let root = lab.project(&format!("with-{name}"), &[&package[..], &[(name, list)]].concat());
        let install = format!("{create}; uv pip install -p .venv/bin/python upper tiny==1.5 -e .");
        lab.locally(&root, &install).await;

        let line = ["python", "-c", "import own, tiny, upper; print(tiny.version)"];
        assert_eq!(lab.run(&root, &line).await.0, 125);
        for tries_list in [true, false] {
            let (_, printed, told) = lab.run(&root, &[&["--auto"], &line[..]].concat()).await;
            assert_eq!((&*printed, told.contains("nonesuch")), ("1.5\n", tries_list), "{told}");
            assert!(told.contains("the packages of your environment instead"), "{told}");
        }
    }
    lab.mesh.stop().await.unwrap();
}
