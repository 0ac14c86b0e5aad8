//! Each format in which projects list their packages.

use std::fs;

use super::index::Lab;
use crate::support::{code, gpuvine, text};

const VERSION: &str = "import tiny; print(tiny.version)";

/// The files of a project that can be built. Its program `own` prints a word.
const PACKAGE: [(&str, &str); 3] = [
    (
        "pyproject.toml",
        "[project]\nname = 'own'\nversion = '1.0'\ndependencies = ['tiny<2']\n\
         scripts = { own = 'own:main' }\n[build-system]\nrequires = []\n\
         build-backend = 'backend'\nbackend-path = ['.']\n",
    ),
    ("backend.py", include_str!("backend.py")),
    ("src/own.py", "def main(): print('first')"),
];

#[deadline::test]
#[ignore = "slow"]
async fn a_plain_pyproject_gives_its_dependencies_and_its_own_package() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let built = lab.project("built", &PACKAGE);
    let (code, printed, told) = lab.run(&built, &["--", "own"]).await;
    assert_eq!((code, &*printed), (0, "first\n"), "{told}");
    assert!(told.contains("Python packages: pyproject.toml;"), "{told}");
    assert_eq!(lab.python(&built, VERSION).await, "1.5");
    // Neither can be built: the index has no setuptools.
    let plain = "[project]\nname = 'own'\nversion = '1'\ndependencies = ['tiny==1.0']\n";
    for module in ["src/own/__init__.py", "own.py"] {
        let name = format!("plain-{}", module.len());
        let root = lab.project(&name, &[("pyproject.toml", plain), (module, "import tiny")]);
        assert_eq!(lab.python(&root, "import own; print(own.tiny.version)").await, "1.0");
    }
    let tools = lab.project("tools", &[("pyproject.toml", "[tool.ruff]\nline-length = 9\n")]);
    let (code, _, told) = lab.run(&tools, &["--", "python", "-c", ""]).await;
    assert!(code == 0 && !told.contains("Python packages"), "{told}");
    let broken = lab.project("broken", &[("pyproject.toml", "[project]\nname = own\n")]);
    let (code, _, told) = lab.run(&broken, &["--", "python", "-c", ""]).await;
    assert!(code == 125 && told.contains("pyproject.toml, line 2: "), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn poetry_projects_get_their_locked_versions() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let source = "[[tool.poetry.source]]\nname = 'a'\nurl = 'URL/a'\n";
    let own = format!(
        "[tool.poetry]\nname = 'x'\n[tool.poetry.dependencies]\npython = '^3.8'\nupper = '^1.0'\n\
         [tool.poetry.group.dev.dependencies]\nextra = '*'\n{source}"
    );
    let standard = format!(
        "[project]\nname = 'x'\nversion = '1'\ndependencies = ['upper (>=1,<2)', 'extra']\n{source}"
    );
    let package = |name: &str, version: &str, hash: &str| {
        format!(
            "[[package]]\nname = '{name}'\nversion = '{version}'\n\
             files = [{{ file = 'x.whl', hash = 'sha256:{}' }}]\n\
             [package.source]\ntype = 'legacy'\nurl = 'URL/a'\nreference = 'a'\n",
            lab.hash(&format!("a-{name}-{hash}"))
        )
    };
    let others = package("extra", "1.0", "1.0") + &package("upper", "1.0", "1.0");
    let one = package("tiny", "1.0", "1.0");
    let two = format!("{one}{}", package("tiny", "1.5", "1.5"));
    let both = format!("import extra, upper; {VERSION}");
    for (project, tiny, expected) in
        [(&own, &one, "1.0"), (&standard, &one, "1.0"), (&own, &two, "1.5")]
    {
        let lock = format!("{others}{tiny}");
        let root = lab.project("locked", &[("pyproject.toml", project), ("poetry.lock", &lock)]);
        assert_eq!(lab.python(&root, &both).await, expected);
    }
    let unlocked = lab.project("unlocked", &[("pyproject.toml", &own)]);
    assert_eq!(lab.python(&unlocked, &both).await, "2.0");
    let changed = others + &package("tiny", "1.0", "1.5");
    for (lock, why) in [(&one, "run `poetry lock`"), (&changed, "Hash mismatch")] {
        let root = lab.project("locked", &[("poetry.lock", lock)]);
        let (code, _, told) = lab.run(&root, &["--", "python", "-c", ""]).await;
        assert!(code == 125 && told.contains(why), "{told}");
    }
    lab.mesh.stop().await.unwrap();
}

/// The expected versions are those that pip installs.
#[deadline::test]
#[ignore = "slow"]
async fn requirements_install_what_pip_installs() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let hashed = format!("tiny==1.0 \\\r\n  --hash=sha256:{}\r\n", lab.hash("a-tiny-1.0"));
    let included = [("more/index.txt", "--extra-index-url URL/b\n"), ("more/pins.txt", "tiny<2\n")];
    let root = lab.project("project", &included);
    for (list, expected) in [
        ("--extra-index-url URL/b\ntiny==1.5\n", "1.5"),
        ("-r more/index.txt\ntiny\n", "2.0"),
        ("-c more/pins.txt\nupper\n", "1.5"),
        ("--no-index\n-f URL/b/tiny/\ntiny\n", "1.2"),
        ("\u{feff}--pre\r\ntiny\r\n", "3.0rc1"),
        (&hashed, "1.0"),
        // uv refuses these two.
        ("--prefer-bin\ntiny==1.5\n", "1.5"),
        ("-i URL/a\n-i URL/b\ntiny\n", "1.2"),
    ] {
        lab.project("project", &[("requirements.txt", list)]);
        assert_eq!(lab.python(&root, VERSION).await, expected, "{list}");
    }
    let frozen = format!("\u{feff}--extra-index-url {}/b\r\ntiny==1.5\r\n", lab.url);
    let frozen: Vec<u8> = frozen.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(root.join("requirements.txt"), frozen).unwrap();
    assert_eq!(lab.python(&root, VERSION).await, "1.5");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_folder_in_the_requirements_has_the_code_of_this_job() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let root = lab.project("project", &PACKAGE);
    for (list, word) in [(".", "one"), (".", "two"), ("-e .", "three")] {
        let module = format!("def main(): print('{word}')");
        lab.project("project", &[("src/own.py", &module), ("requirements.txt", list)]);
        assert_eq!(lab.python(&root, "import own; own.main()").await, word);
    }
    lab.project("project", &[("requirements/dev.txt", "-e .")]);
    let (_, printed, told) = lab.run(&root, &["--deps", "requirements/dev.txt", "--", "own"]).await;
    assert_eq!(printed, "three\n", "{told}");
    let alpha = &lab.mesh.nodes[0];
    let (_, job, told) = lab.run(&root, &["--array", "0-3", "--", "own"]).await;
    let waited = gpuvine(alpha, &["wait", job.trim()], b"").await;
    assert_eq!(code(&waited), 0, "{told} {}", text(&waited.stderr));
    lab.mesh.stop().await.unwrap();
}

/// Prints a variable of an activation script, and the version of a package from an index.
const ACTIVATED: &str = "import os, tiny; print(os.environ['WORD'], tiny.version)";

#[deadline::test]
#[ignore = "slow"]
async fn a_conda_environment_is_installed_and_activated() {
    let Some(lab) = Lab::new(&["micromamba"]).await else { return };
    let list = "name: x\nchannels:\n  - URL/channel\n  - nodefaults\ndependencies:\n  - greeting\n  \
                - python\n  - pip\n  - pip:\n      - tiny==1.5\n";
    let root = lab.project("project", &[("environment.yml", list)]);
    assert_eq!(lab.python(&root, ACTIVATED).await, "hello 1.5");
    let (code, _, told) = lab.run(&root, &["--", "python", "-c", "import extra"]).await;
    assert!(code == 1 && told.contains("'extra' in the packages of environment.yml"), "{told}");
    lab.project("project", &[("environment.yml", &list.replace("greeting", "nonesuch"))]);
    let (code, _, told) = lab.run(&root, &["--", "python", "-c", ""]).await;
    assert!(code == 125 && told.contains("nonesuch"), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_pixi_project_is_installed_and_activated() {
    let Some(lab) = Lab::new(&["pixi"]).await else { return };
    let platform = std::env::consts::ARCH.replace("x86_64", "64");
    let list = format!(
        "[workspace]\nchannels = ['URL/channel']\nplatforms = ['linux-{platform}']\n\
         [dependencies]\ngreeting = '*'\npython = '*'\n"
    );
    let root = lab.project("project", &[("pixi.toml", &list)]);
    let line = format!("pip install -q tiny==1.0 && python -c \"{ACTIVATED}\"");
    let (code, printed, told) = lab.run(&root, &["--", "sh", "-c", &line]).await;
    assert_eq!((code, &*printed), (0, "hello 1.0\n"), "{told}");
    lab.mesh.stop().await.unwrap();
}

/// In one folder, the files of all tasks have the same times. Copies have them only by chance.
#[deadline::test]
#[ignore = "slow"]
async fn each_of_the_tasks_that_start_together_builds_its_project() {
    let Some(lab) = Lab::new(&[]).await else { return };
    lab.project("together", &PACKAGE);
    let backend = format!(
        "{}\ndef build_editable(folder, *_, **__):\n    \
         return build(folder, 'own.py', 'job = ' + repr(os.environ['GPUVINE_JOB_ID']))\n\
         build_wheel = build_editable\n",
        PACKAGE[1].1
    );
    let poetry = "[tool.poetry]\npackage-mode = false\ndependencies.own.path = '..'";
    let files = [
        ("backend.py", &*backend),
        ("requirements.txt", "-e ."),
        ("Pipfile", "[packages]\nown = { path = '.' }"),
        ("poetry/pyproject.toml", poetry),
    ];
    let root = lab.project("together", &files);
    let check = "import os, own; print(own.job == os.environ['GPUVINE_JOB_ID'])";
    for list in ["requirements.txt", "pyproject.toml", "Pipfile", "poetry/pyproject.toml"] {
        let line = ["--chdir", root.to_str().unwrap(), "--deps", list, "python", "-c", check];
        let jobs = futures::future::join_all((0..4).map(|_| lab.run(&root, &line))).await;
        for (_, printed, told) in jobs {
            assert_eq!(printed, "True\n", "{list}: {told}");
        }
    }
    lab.mesh.stop().await.unwrap();
}
