//! The records that 0.4.0 keeps for a project on its user's machine.
//!
//! Their names are hashes of the project's path. The test computes them as 0.4.0 does, so it fails
//! if a later version looks for other names.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use ciborium::Value;

use super::{opened, unpack};
use crate::live::mesh::Node;
use crate::support::{call, code, text};

/// Renames the only file or folder in `folder` to the first characters of the hash of `key`.
fn rename_only_entry(folder: &Path, key: &str, length: usize) -> PathBuf {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let paths: Vec<PathBuf> = paths.filter(|path| !path.is_symlink()).collect();
    let [only] = &paths[..] else { panic!("{paths:?}") };

    let renamed = folder.join(&blake3::hash(key.as_bytes()).to_hex()[..length]);
    fs::rename(only, &renamed).unwrap();
    renamed
}

fn field<'a>(map: &'a mut Value, name: &str) -> &'a mut Value {
    let mut fields = map.as_map_mut().unwrap().iter_mut();
    &mut fields.find(|(key, _)| key.as_text() == Some(name)).unwrap().1
}

/// Unpacks the project and its records for the user of a node. Returns the project and its index.
async fn restore(node: &Node) -> (PathBuf, PathBuf) {
    let state = node.dir.with_extension("user");
    fs::create_dir_all(&state).unwrap();
    unpack("records-82c8a0c3", &state, &[]).await;
    let project = node.dir.with_extension("project");
    fs::rename(state.join("project"), &project).unwrap();
    let root = project.to_str().unwrap();

    let folder = project.metadata().unwrap();
    let birth = folder.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let identity = format!("{root} {} {}", folder.ino(), birth.unwrap_or_default().as_nanos());
    rename_only_entry(&state.join("gpuvine-auto"), &identity, 32);
    let index = rename_only_entry(&state.join("gpuvine-results"), root, 32);

    let of_daemon = format!("{root}\0{}", node.dir.join("gpuvine.sock").display());
    for entry in
        fs::read_dir(rename_only_entry(&state.join("gpuvine-shared"), &of_daemon, 16)).unwrap()
    {
        let file = entry.unwrap().path();
        if file.extension().is_some_and(|extension| extension == "record") {
            let mut record: Value = ciborium::from_reader(&fs::read(&file).unwrap()[..]).unwrap();
            *field(field(&mut record, "results"), "root") = root.into();
            ciborium::into_writer(&record, fs::File::create(file).unwrap()).unwrap();
        }
    }
    (project, index)
}

#[deadline::test]
async fn a_project_of_0_4_goes_on_with_its_answers_its_results_and_its_shared_paths() {
    let mut mesh = opened("82c8a0c3").await;
    let node = &mesh.nodes[0];
    let (project, index) = restore(node).await;
    let mut run = node.gpuvine(&["run", "-G0", "sh", "show.sh"]);
    let index_bytes = index.metadata().unwrap().len();
    let output = call(run.current_dir(&project), b"").await.unwrap();
    let told = text(&output.stderr);

    // Only the stored answer sends the ignored images, and only the registry knows the paths.
    assert_eq!((code(&output), &*text(&output.stdout)), (0, "pixels\n"), "{told}");
    assert!(told.contains("your jobs share data/, notes/ on old"), "{told}");
    // A unit test of the index reads the old records.
    assert!(index.metadata().unwrap().len() > index_bytes);

    // The stored yes does not cover a path that no job of 0.4.0 has had.
    fs::write(project.join("later.csv"), "salary").unwrap();
    let ignored = fs::read_to_string(project.join(".gitignore")).unwrap();
    fs::write(project.join(".gitignore"), ignored + "\nlater.csv\n").unwrap();
    let mut run = node.gpuvine(&["run", "-G0", "sh", "-c", "sh show.sh; cat l*v; true"]);
    let output = call(run.current_dir(&project), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "pixels\n", "{}", text(&output.stderr));
    mesh.nodes[0].leave().await.unwrap();
    mesh.stop().await.unwrap();
}

#[deadline::test]
async fn a_yes_of_0_4_does_not_cover_a_folder_that_has_become_data_later() {
    let mut mesh = opened("82c8a0c3").await;
    let node = &mesh.nodes[0];
    let (project, _) = restore(node).await;
    fs::create_dir_all(project.join("people")).unwrap();
    fs::write(project.join("people/todo.md"), "").unwrap();
    fs::write(project.join(".gitignore"), "images\npeople\n").unwrap();

    // 0.4.0 has stored its answers after the folder was made, and before the table was added.
    let answers = fs::read_dir(node.dir.with_extension("user").join("gpuvine-auto")).unwrap();
    let answers = answers.last().unwrap().unwrap().path();
    fs::write(&answers, fs::read(&answers).unwrap()).unwrap();
    let answered = answers.metadata().unwrap().modified().unwrap();
    let table = project.join("people/salaries.csv");
    // A time of birth can be a tick behind the time of the last change.
    let birth = |found: fs::Metadata| found.created().or_else(|_| found.modified()).unwrap();
    while !table.metadata().is_ok_and(|found| birth(found) > answered) {
        fs::remove_file(&table).ok();
        fs::write(&table, "salary").unwrap();
    }

    let mut run = node.gpuvine(&["run", "-G0", "sh", "-c", "sh show.sh; cat p*/s*v; true"]);
    let output = call(run.current_dir(&project), b"").await.unwrap();
    assert_eq!(text(&output.stdout), "pixels\n", "{}", text(&output.stderr));
    mesh.nodes[0].leave().await.unwrap();
    mesh.stop().await.unwrap();
}
