//! What the tests of all packages share: a deadline, one way to say that a test was skipped, free
//! ports, and the end of processes that a test has left.

pub mod leftovers;
pub mod port;

use std::fs::File;
use std::io::Write as _;
use std::pin::Pin;
use std::process::Command;
use std::time::Duration;

use tokio::time::Instant;

/// How long a whole-program test may take, unless `GPUVINE_ROUNDS` makes it longer.
const TEST_WITHIN: Duration = Duration::from_secs(300);

/// Runs the body of a `#[deadline::test]`. If `GPUVINE_TIMES` names a file, the test's seconds and
/// its name are added to it: `.ci/run` prints the slowest tests.
///
/// # Panics
/// If the test takes too long. The panic drops its mesh, which ends the daemons and keeps the logs.
pub async fn in_time(mut test: Pin<Box<dyn Future<Output = ()> + '_>>) {
    if std::env::var_os("GPUVINE_ROUNDS").is_some() {
        return test.await;
    }
    let began = Instant::now();
    let ended = tokio::time::timeout(TEST_WITHIN, &mut test).await;
    assert!(ended.is_ok(), "the test has not ended after {TEST_WITHIN:?}");
    let secs = began.elapsed().as_secs_f64();
    add_line("GPUVINE_TIMES", &format!("{secs:.1} {}", test_name()));
}

/// How much a generated or exhaustive test tries: `quick`, or `thorough` if `GPUVINE_THOROUGH` is
/// set, as `.ci/run --all` does.
pub fn effort<T>(quick: T, thorough: T) -> T {
    if std::env::var_os("GPUVINE_THOROUGH").is_some() { thorough } else { quick }
}

fn test_name() -> String {
    std::thread::current().name().unwrap_or_default().to_owned()
}

/// Adds a line to the file that a variable names. Returns whether that has worked.
fn add_line(variable: &str, line: &str) -> bool {
    std::env::var_os(variable).is_some_and(|path| {
        let file = File::options().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(format!("{line}\n").as_bytes())).is_ok()
    })
}

/// Says that the running test, or a part of it, cannot run here. If `GPUVINE_SKIPPED` names a
/// file, the test's name is added to it: `.ci/run` runs those tests again as root.
///
/// # Panics
/// In CI, unless the name was added to that file.
pub fn skipped(what: &str) {
    let name = test_name();
    let is_listed = add_line("GPUVINE_SKIPPED", &name);
    assert!(is_listed || std::env::var_os("CI").is_none(), "CI may skip nothing: {what}");
    // The test runner would hide the output of `eprintln!` in a test that passes.
    let _ = std::io::stderr().write_all(format!("SKIPPED {name}: {what}\n").as_bytes());
}

/// Whether a program is missing in `PATH`. If so, the running test is reported as [`skipped`].
pub fn lacks(program: &str) -> bool {
    let search = Command::new("/bin/sh").args(["-c", "command -v \"$0\"", program]).output();
    let is_missing = !search.is_ok_and(|search| search.status.success());
    if is_missing {
        skipped(&format!("it needs {program}"));
    }
    is_missing
}
