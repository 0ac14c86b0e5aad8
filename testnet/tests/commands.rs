//! Runs the `testnet` program and checks its JSON and its error messages.

#![cfg(feature = "live")]
#![allow(clippy::unwrap_used, reason = "a panic shows where a test failed")]

#[path = "commands/watch.rs"]
mod watch;

use std::process::{Command, Stdio};
use std::sync::Mutex;

/// Runs `testnet` and parses its standard output as JSON.
fn json(arguments: &[&str]) -> serde_json::Value {
    // A benchmark takes all processor time. Beside another one, its submissions can time out.
    static MACHINE: Mutex<()> = Mutex::new(());
    let _alone = MACHINE.lock();
    let output = Command::new(env!("CARGO_BIN_EXE_testnet"))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?} ended with {}: {told}", output.status);
    assert!(told.is_empty(), "{arguments:?} wrote to stderr: {told}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The value of a figure.
fn value(figures: &serde_json::Value, what: &str) -> f64 {
    let mut all = figures.as_array().unwrap().iter();
    let found = all.find(|figure| figure["what"] == what);
    found.unwrap_or_else(|| panic!("no {what}: {figures}"))["value"].as_f64().unwrap()
}

#[test]
#[ignore = "slow"]
fn the_demo_plays_to_its_end_and_gives_its_figures() {
    let found = json(&["demo", "--json"]);
    assert_eq!(value(&found, "controller killed: running tasks untouched, of 3"), 3.0);
    for figure in ["joining the mesh", "submit to first byte", "submit to exit"] {
        assert!(value(&found, figure) > 0.0, "{figure}: {found}");
    }
}

#[test]
#[ignore = "slow"]
fn the_benchmark_measures_everything_beside_its_floors() {
    let mut small = vec!["--nodes", "3", "--tasks", "5", "--kills", "1", "--mib", "2"];
    small.extend(["--seconds", "1", "--elements", "20"]);
    let found = json(&[&["bench", "--json"], &small[..]].concat());
    let figures = [
        "floor: start and end of a process",
        "floor: 1 KiB written and synced",
        "floor: copy over TCP",
        "floor: copy over a libp2p stream",
        "joining the mesh",
        "submit to process start",
        "submit to first byte",
        "submit to exit",
        "tasks, 1 in flight",
        "tasks, 8 in flight",
        "tasks, 64 in flight",
        "tasks, 64 in flight, all GPUs full",
        "output of a task",
        "input of a task",
        "a death known to all",
        "failover",
        "floor: processes",
        "elements of an array",
        "memory",
    ];
    for figure in figures {
        assert!(value(&found, figure) > 0.0, "{figure}: {found}");
    }
}

#[test]
#[ignore = "slow"]
fn a_long_queue_reaches_the_next_controller() {
    let found = json(&["queue", "--json", "--jobs", "300"]);
    assert!(value(&found, "a new controller knows all jobs") > 0.0, "{found}");
}

#[test]
fn a_benchmark_of_nothing_is_refused_with_the_reason() {
    let output = Command::new(env!("CARGO_BIN_EXE_testnet"))
        .args(["bench", "--tasks", "0"])
        .output()
        .unwrap();
    assert!(!output.status.success());
    let told = String::from_utf8_lossy(&output.stderr);
    assert_eq!(told, "testnet: --tasks 0: must be at least 1\n");
}
