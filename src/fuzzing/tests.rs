//! A short run of each target with fixed seeds, and the inputs that once made one fail.

use std::fs;
use std::path::Path;

use super::mutator::SIGNED;
use super::*;
use crate::core::mesh::message::Message;
use crate::wire::codec;

/// Runs the seeds of a target, its regressions, and so many mutations of the seeds.
fn fuzz(name: &str, mutations: usize) {
    let target = TARGETS.iter().find(|target| target.name == name).unwrap();
    let seeds = (target.seeds)();
    for (index, seed) in seeds.iter().enumerate() {
        assert!((target.run)(seed), "seed {index} is refused: its format has changed");
    }
    let regressions = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/regressions").join(name);
    for file in fs::read_dir(regressions).into_iter().flatten() {
        let path = file.unwrap().path();
        println!("{}", path.display());
        (target.run)(&fs::read(path).unwrap());
    }
    let mutator = Mutator::new(&seeds);
    let mut accepted = 0;
    for (number, seed) in (0..).zip(seeds.iter().cycle().take(mutations)) {
        let input = mutator.mutate(seed, number, None);
        let Ok(is_accepted) = std::panic::catch_unwind(|| (target.run)(&input)) else {
            panic!("{name} fails on this input: {}", data_encoding::BASE64.encode(&input));
        };
        accepted += usize::from(is_accepted && input != *seed);
    }
    assert!((1..mutations).contains(&accepted), "{accepted} of {mutations} mutations are accepted");
}

macro_rules! short_runs {
    ($($name:ident: $mutations:literal,)*) => {
        $(
            #[test]
            fn $name() {
                fuzz(stringify!($name), $mutations);
            }
        )*

        #[test]
        fn every_target_has_a_short_run() {
            assert_eq!([$(stringify!($name)),*], TARGETS.map(|target| target.name));
        }
    };
}

short_runs! {
    acts: 60,
    board: 400,
    database: 60,
    files: 400,
    handshake: 100,
    messages: 200,
    metrics: 1000,
    records: 150,
    streams: 1500,
    swim: 150,
    tasks: 60,
    texts: 2000,
    tickets: 150,
}

#[test]
fn a_changed_signed_value_gets_a_valid_signature() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/wire/golden/changed.cbor");
    let seeds = [fs::read(path).unwrap()];
    let original: Message = codec::decode(&seeds[0]).unwrap();
    let mutator = Mutator::new(&seeds);
    let mutations = (0..100).map(|number| mutator.mutate(&seeds[0], number, None));
    let decoded = mutations.filter_map(|bytes| codec::decode::<Message>(&bytes).ok());
    assert!(decoded.filter(|message| *message != original).count() >= 10);
}

#[test]
fn the_mutator_knows_every_signed_type() {
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
    let mut contexts = 0;
    while let Some(folder) = folders.pop() {
        for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            match fs::read_to_string(&path) {
                // Those of tests are indented.
                Ok(text) => contexts += text.matches("\nimpl Signable for").count(),
                Err(_) if path.is_dir() => folders.push(path),
                Err(_) => {}
            }
        }
    }
    assert_eq!(SIGNED.len(), contexts, "add the type to `SIGNED`, and a seed with it to a target");
}
