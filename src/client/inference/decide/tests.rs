//! Decisions about made-up facts.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::*;
use crate::client::inference::facts::{
    Candidate, Contents, Environment, ListKind, Listed, Location, Mention, Package,
};
use crate::client::inference::requirement::Requirement;
use crate::client::project::outgoing::Secrecy;

const GB: u64 = 1_000_000_000;

fn facts(command: &str) -> Facts {
    Facts {
        project: Some(Project { root: "/lab/project".into(), folder: PathBuf::new() }),
        runs_code: true,
        words: command.split(' ').map(String::from).collect(),
        ..Facts::default()
    }
}

fn with_yes(facts: &Facts) -> Decision {
    decide(facts, &JobOptions::default(), &Consent { is_for_all: true, ..Consent::default() })
}

/// Each package has a name, a version and its requirements.
fn environment(packages: &[(&str, &str, &[&str])]) -> Environment {
    let mut environment = Environment { python: "3.12".into(), ..Environment::default() };
    for (name, version, requires) in packages {
        let requires = requires.iter().filter_map(|line| Requirement::parse(line)).collect();
        let package = Package { version: (*version).into(), requires, ..Package::default() };
        environment.packages.insert((*name).into(), package);
    }
    environment
}

/// A folder with data. It is outside of the project if its name is absolute.
fn folder(name: &str, option: Option<&str>, bytes: u64) -> Candidate {
    let contents =
        Contents { is_folder: true, files: 1, bytes, has_data: true, ..Contents::default() };
    Candidate {
        name: name.into(),
        path: PathBuf::from("/lab/project").join(name.trim_end_matches('/')),
        location: if name.starts_with('/') { Location::Outside } else { Location::Ignored },
        option: option.map(String::from),
        contents: Some(contents),
        ..Candidate::default()
    }
}

#[test]
fn only_packages_that_no_other_needs_are_required() {
    let packages: [(_, _, &[_]); 7] = [
        ("torch", "2.9.0+cpu", &["sympy", "pytest; extra == 'test'"]),
        ("sympy", "1.14", &[]),
        ("pytest", "9.0", &[]),
        ("hen", "1", &["egg"]),
        ("egg", "1", &["hen"]),
        ("numpy", "2.3", &[]),
        ("pip", "25.0", &[]),
    ];
    let requirements = vec![Requirement::named("NumPy")];
    let facts = Facts {
        list: Some("requirements.txt".into()),
        listed: Listed { kind: ListKind::Pip, requirements, ..Listed::default() },
        environment: Some(environment(&packages)),
        ..facts("python train.py")
    };

    let wanted = with_yes(&facts).environment.unwrap();
    assert_eq!(Vec::from_iter(wanted.unlisted), ["egg", "pytest", "torch"]);
    assert_eq!([&wanted.versions["torch"], &wanted.versions["numpy"]], ["2.9.0", "2.3"]);
    assert_eq!((wanted.python.as_deref(), wanted.buildable.len()), (Some("3.12"), 0));
}

#[test]
fn a_path_is_an_input_data_or_a_result() {
    let key = Candidate { secrecy: Some(Secrecy::Credentials), ..folder("secrets/", None, 1) };
    let new = Candidate { contents: None, ..folder("/tmp/x", Some("--workdir"), 0) };
    let contents = Some(Contents { is_folder: true, is_built: true, ..Contents::default() });
    let built = Candidate { contents, ..folder("build/", None, 0) };
    let candidates = vec![
        folder("data/", None, 6),
        folder("images/", None, 3 * GB),
        folder("corpus/", None, 900 * GB),
        built,
        folder("/sets/x", Some("--data-dir"), 6),
        folder("/hub", Some("--cache-dir"), 6),
        key,
        new,
    ];
    let decision = with_yes(&Facts { candidates, ..facts("python train.py") });

    assert_eq!(decision.files.inputs, [b"data"]);
    let data: Vec<_> = decision.data.iter().map(|data| &data.named).collect();
    assert_eq!(data, ["images/", "/sets/x"]);
    assert_eq!(decision.out, [".", "/tmp/x"]);
    let left_out = decision.reasons.iter().filter(|reason| reason.action == Action::LeaveOut);
    let left_out: Vec<_> = left_out.flat_map(|reason| &reason.names).collect();
    assert_eq!(left_out, ["corpus/", "build/", "/hub", "secrets/"]);
}

#[test]
fn a_launcher_has_the_number_of_gpus() {
    for (command, expected) in [
        ("torchrun --standalone --nproc_per_node=4 train.py", Some(4)),
        ("python -m torch.distributed.launch --nproc-per-node 2 train.py", Some(2)),
        ("accelerate launch --num_processes 8 train.py", Some(8)),
        ("CUDA_VISIBLE_DEVICES=0,1,2 python train.py", Some(3)),
        ("torchrun --nproc_per_node=gpu train.py", None),
        ("torchrun train.py --nproc_per_node=4", None),
        ("torchrun --nproc_per_node=4000 train.py", None),
    ] {
        assert_eq!(with_yes(&facts(command)).gpus, expected, "{command}");
    }
}

#[test]
fn a_yes_covers_its_path_and_what_only_jobs_have_written() {
    let own = |name, mention| {
        let candidate = folder(name, None, 6);
        let contents =
            candidate.contents.map(|contents| Contents { has_own_files: true, ..contents });
        Candidate { contents, mention, ..candidate }
    };
    let candidates = vec![
        own("data/", Mention::None),
        own("labels/", Mention::Vague),
        own("notes/", Mention::None),
        Candidate { is_downloaded: true, ..folder("runs/", None, 6) },
    ];
    let consent = Consent {
        accepted: BTreeSet::from([Addition::IgnoredFiles]),
        paths: [("/lab/project/data".to_owned(), true)].into(),
        ..Consent::default()
    };
    let facts = Facts { candidates, ..facts("python train.py") };
    let decision = decide(&facts, &JobOptions::default(), &consent);

    assert_eq!(decision.files.included, ["data", "runs"].map(PathBuf::from).into());
    let offered =
        decision.reasons.iter().filter(|reason| !reason.is_applied && !reason.items.is_empty());
    assert_eq!(Vec::from_iter(offered.flat_map(|reason| &reason.names)), ["labels/"]);
}

#[test]
fn each_addition_needs_the_consent_for_its_own_kind() {
    let facts = Facts {
        environment: Some(environment(&[("torch", "2.9.0", &[])])),
        candidates: vec![folder("data/", None, 6), folder("/sets/x", Some("--data"), 6)],
        ..facts("torchrun --nproc_per_node=2 train.py")
    };
    let kinds = [
        Addition::Packages,
        Addition::IgnoredFiles,
        Addition::OutsidePaths,
        Addition::Results,
        Addition::Gpus,
    ];
    for kind in kinds {
        let consent = Consent { accepted: BTreeSet::from([kind]), ..Consent::default() };
        let decision = decide(&facts, &JobOptions::default(), &consent);
        let effects = [
            decision.environment.is_some(),
            !decision.files.included.is_empty(),
            !decision.data.is_empty(),
            !decision.out.is_empty(),
            decision.gpus.is_some(),
        ];
        assert_eq!(effects, kinds.map(|other| other == kind), "{kind:?}");
        assert_eq!(decision.brings_new_files, kind != Addition::Results);
    }
}
