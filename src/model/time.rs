//! Time in the core: points on a monotonic clock, which the caller reads.
//!
//! The daemon uses `CLOCK_BOOTTIME`, which includes suspend. The simulator uses virtual time.

use std::fmt;
use std::ops::Add;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use std::time::Duration;

/// Parses a time of day such as `9`, `18:30` or `6:30 pm`, as minutes after midnight. `24` is the
/// end of the day.
#[cfg(feature = "daemon")]
pub(crate) fn minute_of_day(text: &str) -> Option<u32> {
    let twelve_hours = text.strip_suffix("am").or_else(|| text.strip_suffix("pm"));
    let clock = twelve_hours.unwrap_or(text).trim_end();
    let (hour, minute) = clock.split_once(':').unwrap_or((clock, "0"));
    let minute = minute.parse::<u32>().ok().filter(|minute| *minute < 60)?;
    let hour = match (u32::from(hour.parse::<u8>().ok()?), twelve_hours) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(_)) => hour % 12 + if text.ends_with("pm") { 12 } else { 0 },
        _ => return None,
    };
    Some(hour * 60 + minute).filter(|minutes| *minutes <= 24 * 60)
}

/// Parses a duration with units, such as `30m`, `1h 30m` or `7d`. `M` is refused, because people
/// write it for minutes and for months.
#[cfg(feature = "daemon")]
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        let [minutes, months] = ["m", "months"].map(|unit| text.replace('M', unit));
        return Err(format!("`{text}` is ambiguous: write {minutes} for minutes, or {months}"));
    }
    humantime::parse_duration(&text.to_lowercase())
        .map_err(|_| format!("`{text}` is not a duration; examples: 10s, 30m, 12h, 7d"))
}

/// Nanoseconds since an arbitrary zero. Only comparable within one start of a machine.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Instant(u64);

impl Instant {
    /// The arbitrary zero.
    pub const ZERO: Self = Self(0);

    /// The instant `nanos` nanoseconds after the zero.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the zero.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Time since `earlier`; zero if it is in the future.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    /// Saturates instead of wrapping.
    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "+{}.{:03}s", self.0 / 1_000_000_000, self.0 / 1_000_000 % 1_000)
    }
}

/// Wall-clock time in milliseconds since 1970 UTC. Only for display and expiry dates, never for
/// decisions about leases, order or liveness.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Whole seconds since 1970.
    pub const fn secs(self) -> u64 {
        self.0 / 1_000
    }
}

/// For people, in UTC: `2026-01-01T12:00:00Z`, or with milliseconds: `{:.3}`.
impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The last second of the year 9999; later times cannot be formatted.
        let at = std::time::UNIX_EPOCH + Duration::from_millis(self.0.min(253_402_300_799_000));
        match f.precision() {
            Some(_) => humantime::format_rfc3339_millis(at).fmt(f),
            None => humantime::format_rfc3339_seconds(at).fmt(f),
        }
    }
}

/// Reads what is displayed, also with fractions of a second.
impl FromStr for WallTime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let time = humantime::parse_rfc3339(text).map_err(|error| error.to_string())?;
        let since_1970 = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Ok(Self(u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX)))
    }
}

/// The earliest deadline. `None` means never.
pub fn earliest(deadlines: impl IntoIterator<Item = Option<Instant>>) -> Option<Instant> {
    deadlines.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_saturate() {
        let late = Instant::from_nanos(u64::MAX - 1);
        assert_eq!(late + Duration::from_secs(9), Instant::from_nanos(u64::MAX));
        assert_eq!(Instant::ZERO.since(late), Duration::ZERO);
    }

    #[test]
    fn wall_clock_times_read_back() {
        for text in ["2026-12-18T03:00:00Z", "1970-01-01T00:00:00Z"] {
            assert_eq!(text.parse::<WallTime>().unwrap().to_string(), text);
        }
        assert_eq!("1970-01-01T00:00:01.250Z".parse(), Ok(WallTime(1_250)));
        assert!("18:00".parse::<WallTime>().is_err());
    }

    #[test]
    fn it_prints_seconds_and_milliseconds() {
        assert_eq!(Instant::from_nanos(12_345_678_901).to_string(), "+12.345s");
    }
}
