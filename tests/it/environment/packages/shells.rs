//! Shells and scripts have the environment of their job, however they start or activate it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::index::Lab;
use super::run;
use crate::security::isolation::each_kind;
use crate::shells::inside::Terminal;
use crate::shells::ssh::{Client, is_missing};
use crate::support::{gpuvine, text};

/// Prints the version of a package of the list.
const VERSION: &str = "python -c 'import tiny; print(\"version\", tiny.version)'";

/// A conda list with the name `lab`, which includes requirements.
const CONDA: &str = "name: lab\nchannels: [URL/channel, nodefaults]\ndependencies:\n  - greeting\n  \
                     - python\n  - pip\n  - pip: [-r requirements.txt]\n";

#[deadline::test]
async fn a_new_shell_and_a_command_that_joins_it_have_the_packages() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let alpha = &lab.mesh.nodes[0];
    let root = lab.project("project", &[("requirements.txt", "-i URL/a\ntiny==1.5\n")]);
    let mut shell = alpha.gpuvine(&["shell", "-G0"]);
    shell.current_dir(&root);
    let mut shell = Terminal::start(shell);
    shell.shows("Python packages: requirements.txt").await;
    shell.shows("runs on").await;
    shell.types(&format!("{VERSION}\n")).await;
    shell.shows("version 1.5").await;
    let joined = gpuvine(alpha, &["exec", "shell", "--", "sh", "-c", VERSION], b"").await;
    assert_eq!(text(&joined.stdout), "version 1.5\n", "{joined:?}");
    shell.types("exit\n").await;
    assert_eq!(shell.ends().await, 0);
    for (line, has_packages) in
        [(&["-v", "bash", "-l"][..], true), (&["-v", "sh", "-c", "true"], false)]
    {
        let (_, _, told) = lab.run(&root, line).await;
        assert_eq!(told.contains("Python packages"), has_packages, "{line:?}: {told}");
    }
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_login_shell_keeps_the_path_of_its_job() {
    let Some(lab) = Lab::new(&[]).await else { return };
    if ["ssh", "sshd"].into_iter().any(is_missing) {
        return;
    }
    let script = format!("#!/bin/bash -l\n{VERSION}\n");
    let files = [("requirements.txt", "-i URL/a\ntiny==1.5\n"), ("job.sh", &script)];
    let root = lab.project("project", &files);
    fs::set_permissions(root.join("job.sh"), Permissions::from_mode(0o755)).unwrap();
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let (_, printed, told) = run(alpha, &root, &["./job.sh"]).await;
        assert_eq!(printed, "version 1.5\n", "{told}");
        let line = ["--deps=none", "-ePATH=/own:/usr/bin:/bin", "sh", "-lc", "echo :$PATH"];
        let (_, printed, told) = run(alpha, &root, &line).await;
        assert!(printed.contains(":/own:/usr/bin:/bin"), "{printed} {told}");

        let waits = ["run", "-G0", "-Jwaits", "python", "-c", "print('has', 'begun'); input()"];
        let mut waits = alpha.gpuvine(&waits);
        waits.current_dir(&root);
        let mut waits = Terminal::start(waits);
        waits.shows("has begun").await;
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), Permissions::from_mode(0o777)).unwrap();
        let client = Client::new(alpha, home.path()).await;
        // Without a command, the server starts a login shell.
        let output = client.run("ssh", &["somebody@waits.gpuvine"], VERSION.as_bytes()).await;
        assert_eq!(text(&output.stdout), "version 1.5\n", "{output:?}");
        waits.types("\n").await;
        assert_eq!(waits.ends().await, 0);
    })
    .await;
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn the_list_that_includes_the_other_one_is_installed() {
    let Some(lab) = Lab::new(&["micromamba"]).await else { return };
    let root =
        lab.project("project", &[("environment.yml", CONDA), ("requirements.txt", "tiny<2")]);
    let line = format!("echo $WORD; {VERSION}");
    let (_, printed, told) = lab.run(&root, &["sh", "-c", &line]).await;
    assert_eq!(printed, "hello\nversion 1.5\n", "{told}");
    assert!(told.contains("packages: environment.yml") && !told.contains("only "), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
async fn lists_that_are_skipped_are_named() {
    let Some(lab) = Lab::new(&[]).await else { return };
    let files = [
        ("requirements.txt", "tiny"),
        ("environment.yml", "dependencies: [python]"),
        ("pyproject.toml", "[project]\nname = 'own'"),
    ];
    let root = lab.project("project", &files);
    let (_, _, told) = lab.run(&root, &["-dH", "python"]).await;
    let expected = "only requirements.txt is installed, not environment.yml or pyproject.toml;";
    assert!(told.contains(expected), "{told}");
    let (_, _, told) = lab.run(&root, &["-dH", "--deps=requirements.txt", "python"]).await;
    assert!(!told.contains(" is installed, not "), "{told}");
    lab.project("project", &[("requirements.txt", "-e .[dev]")]);
    let (_, _, told) = lab.run(&root, &["-dH", "python"]).await;
    assert!(told.contains("is installed, not environment.yml;"), "{told}");
    lab.mesh.stop().await.unwrap();
}

#[deadline::test]
#[ignore = "slow"]
async fn a_script_activates_the_conda_environment_of_its_job() {
    let Some(lab) = Lab::new(&["micromamba"]).await else { return };
    let list = CONDA.replace("-r requirements.txt", "tiny==1.5");
    let script = format!(
        "#!/bin/bash\n#SBATCH -t 5\nset -eu\n\
         conda activate lab\n{VERSION}\nconda deactivate\n\
         source activate lab\n{VERSION}\n\
         eval \"$(conda shell.bash hook)\"\nmamba activate lab\n{VERSION}\n\
         . \"$(conda info --base)/etc/profile.d/conda.sh\"\n\
         conda run --no-capture-output -n lab {VERSION}\n\
         eval \"$(micromamba shell hook -s bash)\"\nmicromamba activate lab\n{VERSION}\n"
    );
    let files = [
        ("environment.yml", &*list),
        ("requirements.txt", "tiny==1.0"),
        ("job.sh", &script),
        ("other.sh", "conda activate other && conda install x"),
    ];
    let root = lab.project("project", &files);
    let (code, printed, told) = lab.run(&root, &["bash", "job.sh"]).await;
    assert_eq!((code, printed), (0, "version 1.5\n".repeat(5)), "{told}");
    let (_, _, told) = lab.run(&root, &["-v", "-dH", "job.sh"]).await;
    assert!(told.contains("packages: environment.yml") && !told.contains("may not"), "{told}");
    let (code, _, told) = lab.run(&root, &["--deps=environment.yml", "sh", "other.sh"]).await;
    assert!(told.contains("is used in the place of other"), "{told}");
    assert!(code == 127 && told.contains("has no conda for \"install x\""), "{told}");
    lab.mesh.stop().await.unwrap();
}
