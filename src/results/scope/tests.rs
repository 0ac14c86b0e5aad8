//! Which files arrive without `gpuvine pull`.

use super::*;
use crate::model::files::FileHash;

/// A directory with the user's own `mine/model.pt` and `src/modeling.py`.
struct Project;

impl Directory for Project {
    fn here(&self, entry: &Entry) -> Here {
        match entry.path.as_slice() {
            b"mine/model.pt" | b"src/modeling.py" => Here::OwnFile,
            _ => Here::Nothing,
        }
    }

    fn has_same(&self, _: &Entry) -> bool {
        false
    }

    fn is_cut(&self, _: &Entry) -> bool {
        false
    }

    fn is_renamed(&self, _: &Entry) -> bool {
        false
    }
}

fn file(path: &str, size: u64) -> Entry {
    let executable = path.ends_with("tool");
    Entry::new(path, Kind::File { hash: FileHash([0; 32]), size, executable, private: false })
}

/// The paths that stay on their node, each with its reason.
fn left(scope: Scope, entries: Vec<Entry>) -> Vec<(String, Option<Reason>)> {
    let left = scope.sort(&entries.into(), &Project, Budget { bytes: 100, files: 50 });
    left.into_iter().map(|(path, why)| (String::from_utf8(path).unwrap(), why)).collect()
}

#[test]
fn nothing_that_could_run_arrives_unasked_and_only_caches_go_unnamed() {
    let arriving = "dist/model.bin build/table.csv runs/.complete last/model.pt last/.ok \
        last/modeling.py src/weights.pt wandb/run-1/files/requirements.txt";
    let code = ".done .vscode/tasks.json tests/Conftest.PY Makefile CMakeLists.txt kernel.cxx \
        requirements-dev.txt runs/tool last/conftest.py last/.envrc last/.gitignore src/json.py \
        src/modeling.py";
    let mut expected: Vec<_> = code.split(' ').map(|path| (path, Some(Reason::Code))).collect();
    expected.extend([
        (".gpuvine_outside/1-x/x/requirements.txt", Some(Reason::Code)),
        ("env/bin/activate", Some(Reason::Installed)),
        ("env/pyvenv.cfg", Some(Reason::Installed)),
        ("job-tmp/a/model.pt", Some(Reason::Outside)),
        ("a.egg-info/PKG-INFO", None),
    ]);
    expected.sort_unstable();

    let paths = arriving.split(' ').chain(expected.iter().map(|(path, _)| *path));
    let entries: Vec<_> = paths.map(|path| file(path, 1)).collect();
    let expected: Vec<_> = expected.into_iter().map(|(path, why)| (path.to_owned(), why)).collect();
    assert_eq!(left(Scope::Agreed, entries.clone()), expected);
    assert_eq!(left(Scope::Named, entries), []);
}

#[test]
fn a_link_to_code_stays_on_its_node() {
    let link = |path: &str, to: &str| Entry::new(path, Kind::Link(to.as_bytes().to_vec().into()));
    let entries = vec![link("runs/latest", "step-1"), link("runs/log", "../.env")];
    assert_eq!(left(Scope::Plain, entries), [("runs/log".to_owned(), Some(Reason::Code))]);
}

#[test]
fn a_checkpoint_stays_as_a_whole_and_small_files_arrive() {
    let entries = vec![
        file("mine/model.pt", 1),
        file("mine/optimizer.pt", 1),
        file("runs/metrics.json", 1),
        file("runs/step-1/config.json", 1),
        file("runs/step-1/model.pt", 60),
        file("runs/step-1/optimizer.pt", 60),
        file("runs/train.log", 1),
    ];
    let stays = |path: &str, reason| (path.to_owned(), Some(reason));
    let expected = [
        stays("mine/model.pt", Reason::Yours),
        stays("mine/optimizer.pt", Reason::Yours),
        stays("runs/step-1/config.json", Reason::TooMuch),
        stays("runs/step-1/model.pt", Reason::TooMuch),
        stays("runs/step-1/optimizer.pt", Reason::TooMuch),
    ];
    assert_eq!(left(Scope::Plain, entries), expected);
}
