//! Tells the user about the steps of a preparation that take long.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};

use bytesize::ByteSize;

use super::tell;
use crate::model::time::Duration;
use crate::runtime::storage::task_folders::walk;

/// The user hears about steps that take longer.
const SLOW: Duration = Duration::from_secs(1);

/// The seconds between the next lines about a step, and between all later ones.
const FIRST_PAUSES: [u64; 3] = [9, 10, 10];
const LATER_PAUSE: u64 = 30;

/// Does a step of the preparation. If that takes long, tells the user what it is, and how far it
/// is. The step downloads into `cache`, if it has one.
pub(super) fn telling<T>(what: String, cache: Option<&Path>, step: impl FnOnce() -> T) -> T {
    let (done, is_done) = sync_channel::<()>(0);
    std::thread::scope(|scope| {
        let talking = scope.spawn(move || {
            let lasts = |pause| is_done.recv_timeout(pause) == Err(RecvTimeoutError::Timeout);
            talk(&what, cache, lasts, tell);
        });
        let result = step();
        drop(done);
        // Only a process with one thread can enter a container. A scope alone does not wait for the
        // exit of its threads.
        let _ = talking.join();
        result
    })
}

/// `lasts` waits for a time, and returns whether the step still goes on.
fn talk(
    what: &str,
    cache: Option<&Path>,
    mut lasts: impl FnMut(Duration) -> bool,
    mut tell: impl FnMut(&str),
) {
    if !lasts(SLOW) {
        return;
    }
    tell(&format!("preparing the environment: {what}"));

    let before = cache.map_or(0, bytes_in);
    let mut time = SLOW;
    let pauses = FIRST_PAUSES.into_iter().chain(std::iter::repeat(LATER_PAUSE));
    for pause in pauses.map(Duration::from_secs) {
        if !lasts(pause) {
            return;
        }
        let added = cache.map(|cache| bytes_in(cache).saturating_sub(before));
        let size = added.map(|bytes| format!(" and {}", ByteSize(bytes).display().si()));
        let size = size.unwrap_or_default();
        time += pause;
        tell(&format!(
            "preparing the environment: {}{size} so far",
            humantime::format_duration(time)
        ));
    }
}

/// A file with several names counts once.
fn bytes_in(folder: &Path) -> u64 {
    let mut bytes = 0;
    walk(folder, |found| bytes += found.len() / found.nlink().max(1));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_installation_tells_its_time_and_its_size() {
        let cache = tempfile::tempdir().unwrap();
        let (mut pauses, mut told) = (0, Vec::new());
        let download = |_| {
            pauses += 1;
            std::fs::write(cache.path().join(pauses.to_string()), vec![0; 2_000_000]).unwrap();
            pauses < 4
        };
        talk("installing", Some(cache.path()), download, |line| told.push(line.to_owned()));

        let expected = ["installing", "10s and 2.0 MB so far", "20s and 4.0 MB so far"];
        assert_eq!(told, expected.map(|end| format!("preparing the environment: {end}")));
    }
}
