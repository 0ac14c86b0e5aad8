//! Paths outside of the project that a command or an option names.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::succeeds;
use crate::live::mesh::Mesh;
use crate::results::{gpuvine, project, read};
use crate::security::isolation::each_kind;
use crate::support::{call, mesh, mesh_of_users, skipped, text};

const COUNT: &str = "mkdir -p $2; step=$(cat $2/step 2>&-); echo $((step + 1)) > $2/step";

/// Gives a folder to the account that owns the mesh. Under root, that account runs the commands.
pub(crate) fn give_to_user(mesh: &Mesh, folder: &Path) {
    let mut chown = Command::new("chown");
    chown.arg("-R").arg("--reference").arg(mesh.root()).arg(folder);
    assert!(chown.status().unwrap().success());
}

pub(crate) fn users_project(mesh: &Mesh, script: &str) -> PathBuf {
    let root = project(mesh, &[("train.sh", script)]);
    give_to_user(mesh, &root);
    root
}

#[deadline::test]
async fn a_job_reads_a_folder_and_a_file_outside_of_its_project() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let root = users_project(mesh, "cat $2/a.csv $3");
        let (folder, downloads) = (mesh.root().join("datasets"), mesh.root().join("downloads"));
        let files = [folder.join("a.csv"), downloads.join("b.zip")];
        let write = |text: &str| {
            for file in &files {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, text).unwrap();
            }
        };

        let (folder, file) = (folder.display(), downloads.join("b.zip").display().to_string());
        for options in ["--auto", &format!("--data {folder} --data {file}")] {
            write("sent ");
            let line = format!("submit -H -G0 {options} sh train.sh --data-dir {folder} {file}");
            let (job, told) = succeeds(alpha, &root, &line).await;
            // The node is on the same machine.
            write("of the node ");
            for command in ["release", "wait"] {
                succeeds(alpha, &root, &format!("{command} {}", job.trim())).await;
            }
            let (printed, _) = succeeds(alpha, &root, &format!("logs {}", job.trim())).await;
            assert_eq!(printed, "sent sent ", "{told}");
        }
    })
    .await;
}

#[deadline::test]
async fn results_outside_of_the_project_come_back_and_the_next_job_resumes() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let root = users_project(mesh, COUNT);
        for (name, options) in [("typed", "--out PATH"), ("inferred", "--auto")] {
            let folder = mesh.root().join(name);
            let line = format!("run -G0 {options} sh train.sh --workdir PATH");
            for step in ["1\n", "2\n"] {
                let line = line.replace("PATH", folder.to_str().unwrap());
                let (_, told) = succeeds(alpha, &root, &line).await;
                assert_eq!(read(folder.join("step")), step, "{told}");
            }
        }
    })
    .await;
}

#[deadline::test]
async fn a_new_file_beside_the_project_comes_back_or_is_named() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let script = "file=${1:-../hidden/b.txt}; mkdir -p ${file%/*}; echo 1 > $file";
        let root = crate::files::project(mesh, "ada/code/project", &[("train.sh", script)]);
        give_to_user(mesh, &mesh.root().join("ada"));
        succeeds(alpha, &root, "run -G0 --auto sh train.sh ../new/a.txt").await;
        assert_eq!(read(root.join("../new/a.txt")), "1\n");

        // The node has no such folders, and cannot create them.
        let job = succeeds(alpha, &root, "submit -H -G0 sh train.sh").await.0;
        let (top, moved) = (mesh.root().join("ada"), mesh.root().join("moved"));
        fs::rename(&top, &moved).unwrap();
        fs::create_dir(&top).unwrap();
        fs::set_permissions(&top, Permissions::from_mode(0o555)).unwrap();
        for command in ["release", "wait", "pull --all --to moved/pulled"] {
            succeeds(alpha, mesh.root(), &format!("{command} {}", job.trim())).await;
        }
        let (_, told) = succeeds(alpha, mesh.root(), &format!("logs {}", job.trim())).await;
        assert!(told.contains("code/hidden/b.txt (2 B) outside of its project"), "{told}");
        assert_eq!(read(moved.join("pulled/beside-project-0/code/hidden/b.txt")), "1\n");
    })
    .await;
}

#[deadline::test]
async fn a_checkpoint_in_the_tmp_of_a_job_is_named() {
    each_kind(async |mesh| {
        let alpha = &mesh.nodes[0];
        let script = format!("{COUNT}; echo 1 > /tmp/last.ckpt");
        let root = users_project(mesh, &script);

        let line = "run -G0 -J first sh train.sh --workdir /tmp/gpuvine-workdir";
        let (_, told) = succeeds(alpha, &root, line).await;
        assert!(told.contains("/tmp/last.ckpt (2 B); `gpuvine pull --all` gets it"), "{told}");
        succeeds(alpha, &root, "pull --all first").await;
        assert_eq!(read(root.join("job-tmp/gpuvine-workdir/step")), "1\n");
    })
    .await;
}

#[deadline::test]
async fn a_checkpoint_in_the_home_of_a_job_is_named_unless_its_user_wants_quiet() {
    let mesh = mesh_of_users(&[("server", "bob", "cpu"), ("laptop", "ada", "none")]).await;
    // A node that cannot isolate tasks gives them the home of its account.
    let script = "case $HOME in */tasks/*) echo 1 | tee ~/best.pt; esac";
    let root = project(&mesh, &[("train.sh", script)]);
    for (option, is_named) in [("--auto", true), ("-q", false), ("--no-auto", false)] {
        let line = format!("run -G0 --node server {option} sh train.sh");
        let (printed, told) = succeeds(&mesh.nodes[1], &root, &line).await;
        if printed.is_empty() {
            skipped("a test of the homes of tasks: they are not isolated");
            break;
        }
        assert_eq!(told.contains("~/best.pt (2 B) was written to your home"), is_named, "{told}");
    }
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_single_ignored_file_is_data() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let files = [(".gitignore", "*.zip"), ("in/a.zip", "zip"), ("in/b.zip", ""), ("in/c", "")];
    let root = project(&mesh, &[&files[..], &[("train.sh", "cat in/a.zip; ls in")]].concat());
    let (printed, _) = succeeds(&mesh.nodes[0], &root, "run -G0 --data in/a.zip sh train.sh").await;
    assert_eq!(printed, "zipa.zip\nc\n");
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_link_in_an_ignored_folder_leads_to_data_but_not_to_personal_files() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let files =
        [(".gitignore", "data/"), ("data/a.csv", "a"), ("train.sh", "cat data/a.csv data/*/*")];
    let root = project(&mesh, &files);
    let home =
        crate::files::project(&mesh, "home", &[("datasets/b.csv", "b"), ("mail/c.csv", "c")]);
    for name in ["datasets", "mail"] {
        symlink(home.join(name), root.join("data").join(name)).unwrap();
    }

    let mut run = mesh.nodes[0].gpuvine(&["run", "-G0", "--auto", "sh", "train.sh"]);
    let output = call(run.current_dir(&root).env("HOME", &home), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "ab", "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn inferred_results_change_no_program() {
    let mesh = mesh(&[("alpha", "none")]).await;
    let script = "mkdir -p runs; echo job | tee runs/tool tools/one; rm tools/two";
    let root =
        project(&mesh, &[("train.sh", script), ("tools/one", "mine"), ("tools/two", "mine")]);
    let tool = crate::files::project(&mesh, "bin", &[("tool", "mine")]).join("tool");
    symlink(tool.parent().unwrap(), root.join("runs")).unwrap();
    let programs = [tool, root.join("tools/one"), root.join("tools/two")];
    for program in &programs {
        fs::set_permissions(program, Permissions::from_mode(0o755)).unwrap();
    }

    gpuvine(&mesh.nodes[0], &root, &["run", "-G0", "--auto", "sh", "train.sh", "--out", "runs"])
        .await;
    assert_eq!(programs.map(read), ["mine"; 3]);
    mesh.stop().await.unwrap();
}
