//! The only module that reads a clock.
//!
//! Timers use `CLOCK_BOOTTIME`, which includes the time that the machine was suspended. Systems
//! without it (macOS) use the monotonic clock. Wall-clock time is only for people and expiry dates.

mod wait;

use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::OnceLock;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

pub(crate) use self::wait::{TRY_AGAIN, Wait};
use crate::model::time::{Duration, Instant, WallTime};

/// A time in the time zone of this machine, or of the variable `TZ`.
pub(crate) fn local(time: WallTime) -> ZonedDateTime {
    let millis = i64::try_from(time.0).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(millis)
        .unwrap_or(Timestamp::MAX)
        .to_zoned_datetime(TimeZone::system())
}

/// The current time, for timers.
pub fn now() -> Instant {
    #[cfg(target_os = "linux")]
    let id = rustix::time::ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let id = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(id);
    let nanos = i128::from(time.tv_sec) * 1_000_000_000 + i128::from(time.tv_nsec);
    Instant::from_nanos(u64::try_from(nanos).unwrap_or(0)) + skipped().unwrap_or_default()
}

/// The current time, for people and expiry dates.
pub fn wall() -> WallTime {
    let real = file_time();
    let behind = |skipped| TEST_BEGINS_AGO.saturating_sub(skipped).as_millis() as u64;
    WallTime(real.0.saturating_sub(skipped().map_or(0, behind)))
}

/// A test's clock begins in the past, so that no file looks older than it is.
const TEST_BEGINS_AGO: Duration = Duration::from_hours(400 * 24);

/// The time that `tests/e2e/years` has skipped: a second for each byte of the file
/// `skipped-seconds` beside the program. Only debug builds look for that file.
fn skipped() -> Option<Duration> {
    static FILE: OnceLock<Option<File>> = OnceLock::new();
    if !cfg!(debug_assertions) {
        return None;
    }
    let open = || File::open(std::env::current_exe().ok()?.with_file_name("skipped-seconds")).ok();
    Some(Duration::from_secs(FILE.get_or_init(open).as_ref()?.metadata().ok()?.len()))
}

/// The time that a file gets if it is changed at this moment.
pub(crate) fn file_time() -> WallTime {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Realtime);
    of_file((time.tv_sec, time.tv_nsec))
}

/// The time of a file, which is given in seconds and nanoseconds.
pub(crate) fn of_file((secs, nanos): (i64, i64)) -> WallTime {
    let millis = i128::from(secs) * 1_000 + i128::from(nanos) / 1_000_000;
    WallTime(u64::try_from(millis).unwrap_or(0))
}

/// Identifies the machine's current boot. Where the system has no boot id (macOS), every start of
/// the program counts as a new boot.
pub fn boot() -> String {
    static ID: OnceLock<String> = OnceLock::new();
    if ID.get().is_none()
        && let Ok(id) = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
    {
        ID.get_or_init(|| id.trim().to_owned());
    }
    ID.get().cloned().unwrap_or_else(|| std::process::id().to_string())
}

/// Waits until `deadline`, or forever if there is none.
///
/// tokio's clock does not include suspend. After a suspend this may return late, by up to the time
/// suspended, but never early. Inputs that arrive after the suspend carry the correct time, so
/// overdue deadlines are handled then.
pub async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        None => std::future::pending().await,
        Some(deadline) => {
            let wait = deadline.since(now());
            if wait > Duration::ZERO {
                tokio::time::sleep(wait).await;
            }
        }
    }
}

/// A descriptor that can be read from `deadline` on. Unlike the timeout of `poll`, it includes the
/// time that the machine was suspended. `None` on systems without such timers.
#[cfg(target_os = "linux")]
pub fn alarm(deadline: Instant) -> Option<OwnedFd> {
    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
        timerfd_settime,
    };
    let nanos = deadline.as_nanos().cast_signed();
    let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
    let at = Timespec { tv_sec: nanos / 1_000_000_000, tv_nsec: nanos % 1_000_000_000 };
    let alarm = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC).ok()?;
    let time = Itimerspec { it_interval: zero, it_value: at };
    timerfd_settime(&alarm, TimerfdTimerFlags::ABSTIME, &time).ok()?;
    Some(alarm)
}

/// See above.
#[cfg(not(target_os = "linux"))]
pub fn alarm(_: Instant) -> Option<OwnedFd> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_run_and_the_wall_clock_is_in_this_century() {
        let before = now();
        assert!(now() >= before);
        assert!(wall().secs() > 1_700_000_000);
    }
}
