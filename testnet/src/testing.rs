//! What the tests of all packages share: a deadline, and one way to say that a test was skipped.

use std::fs::File;
use std::io::Write as _;
use std::pin::Pin;
use std::process::Command;
use std::time::Duration;

/// How long a whole-program test may take, unless `GPUVINE_ROUNDS` makes it longer.
const TEST_WITHIN: Duration = Duration::from_secs(300);

/// Runs the body of a `#[deadline::test]`.
///
/// # Panics
/// If the test takes too long. The panic drops its mesh, which ends the daemons and keeps the logs.
pub async fn in_time(mut test: Pin<Box<dyn Future<Output = ()> + '_>>) {
    if std::env::var_os("GPUVINE_ROUNDS").is_some() {
        return test.await;
    }
    let ended = tokio::time::timeout(TEST_WITHIN, &mut test).await;
    assert!(ended.is_ok(), "the test has not ended after {TEST_WITHIN:?}");
}

/// Says that the running test, or a part of it, cannot run here. If `GPUVINE_SKIPPED` names a
/// file, the test's name is added to it: `.ci/run` runs those tests again as root.
///
/// # Panics
/// In CI, unless the name was added to that file.
pub fn skipped(what: &str) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    let is_listed = std::env::var_os("GPUVINE_SKIPPED").is_some_and(|path| {
        let list = File::options().create(true).append(true).open(path);
        list.and_then(|mut list| list.write_all(format!("{name}\n").as_bytes())).is_ok()
    });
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
