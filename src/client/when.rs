//! Parses points in time: `2h`, `18:00`, `yesterday` or `2026-12-18T03:00`, in local time.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::clock::{self, local};
use crate::model::time::{Duration, WallTime, minute_of_day, parse_duration};

/// Parses a time in the past: `2h` is two hours ago, and `18:00` the last time it was 18:00.
pub(crate) fn past(text: &str) -> Result<WallTime, String> {
    // Refuses `3M`. For a start time it means minutes, but people do look back for months.
    if humantime::parse_duration(span(text, true)).is_ok() {
        parse_duration(span(text, true))?;
    }
    parse(text, &local(clock::wall()), true).ok_or_else(|| {
        format!("`{text}` is not a time; examples: 2h, 18:00, yesterday, 2026-12-01")
    })
}

/// Parses a time in the future: `2h` is in two hours, and `18:00` the next time it will be 18:00.
pub(crate) fn future(text: &str) -> Result<WallTime, String> {
    if text.trim() == "yesterday" {
        return Err(format!("`{text}` is in the past; leave it out to start as soon as possible"));
    }
    let time = parse(text, &local(clock::wall()), false).ok_or_else(|| {
        format!("`{text}` is not a time; examples: +2h, 18:00, tomorrow, 2026-12-18T03:00")
    });
    // Whole seconds, but not earlier.
    time.map(|WallTime(millis)| WallTime(millis.next_multiple_of(1_000)))
}

/// A time in the time zone of this machine, as text: `2026-12-18 14:02:11`.
pub(crate) fn local_text(time: WallTime) -> String {
    let time = local(time);
    format!("{} {:02}:{:02}:{:02}", time.date(), time.hour(), time.minute(), time.second())
}

/// Rewrites the times in a daemon's text, which are in UTC, as [`local_text`].
pub(crate) fn with_local_times(text: &str) -> String {
    rewrite_times(text, local_text)
}

/// Rewrites each word of a text that is a time in UTC.
pub(crate) fn rewrite_times(text: &str, write: fn(WallTime) -> String) -> String {
    let words = text.split(' ').map(|word| match split_time(word) {
        Some((time, punctuation)) => write(time) + punctuation,
        None => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

fn split_time(word: &str) -> Option<(WallTime, &str)> {
    let (time, rest) = word.split_at(word.find('Z')? + 1);
    if rest.contains(char::is_alphanumeric) {
        return None;
    }
    Some((time.parse().ok()?, rest))
}

/// The part of a text that may be a duration. Slurm writes `now-2hours`.
fn span(text: &str, is_past: bool) -> &str {
    text.trim().trim_start_matches("now").trim_start_matches(if is_past { '-' } else { '+' })
}

fn parse(text: &str, now: &ZonedDateTime, is_past: bool) -> Option<WallTime> {
    let text = text.trim();
    let lower = text.to_ascii_lowercase();
    let span = span(&lower, is_past).trim();
    // Slurm's `now` and `now+90`, in seconds.
    let secs = format!("0{span}").parse().ok().filter(|_| lower.starts_with("now"));
    let span = secs.map(Duration::from_secs).or_else(|| humantime::parse_duration(span).ok());
    let found = if let Some(span) = span {
        if is_past { now.checked_sub(span).ok()? } else { now.checked_add(span).ok()? }
    } else if let Ok(time) = text.parse::<Timestamp>() {
        time.to_zoned_datetime(TimeZone::UTC)
    } else if let Ok(time) = with_two_digits(text).parse::<DateTime>() {
        time.to_zoned_datetime(now.time_zone().clone()).ok()?
    } else if let Some(time) = time_of_day(text) {
        let today = now.with().time(time).build().ok()?;
        match is_past {
            true if today > *now => today.yesterday().ok()?,
            false if today < *now => today.tomorrow().ok()?,
            _ => today,
        }
    } else {
        let day = match &*lower {
            "today" => now.clone(),
            "tomorrow" => now.tomorrow().ok()?,
            "yesterday" => now.yesterday().ok()?,
            _ => return None,
        };
        day.start_of_day().ok()?
    };
    u64::try_from(found.timestamp().as_millisecond()).ok().map(WallTime)
}

/// Turns `9:00` into `09:00`, also after a date.
fn with_two_digits(text: &str) -> String {
    let (date, time) = text.split_at(text.rfind([' ', 'T']).map_or(0, |at| at + 1));
    format!("{date}{}{time}", if time.find(':') == Some(1) { "0" } else { "" })
}

/// Reads `9:00`, `9pm`, `9:30 PM`, and the words of Slurm.
fn time_of_day(text: &str) -> Option<Time> {
    let text = text.to_ascii_lowercase();
    let words = [("midnight", 0), ("elevenses", 11), ("noon", 12), ("fika", 15), ("teatime", 16)];
    if let Some((_, hour)) = words.iter().find(|(word, _)| *word == text) {
        return Time::new(*hour, 0, 0, 0).ok();
    }
    if !text.ends_with("am") && !text.ends_with("pm") {
        return with_two_digits(&text).parse().ok();
    }
    let minutes = minute_of_day(&text)?;
    Time::new(i8::try_from(minutes / 60).ok()?, i8::try_from(minutes % 60).ok()?, 0, 0).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// 14:30 in Berlin, two months after the clocks were changed.
    fn now() -> ZonedDateTime {
        "2026-12-17T14:30[Europe/Berlin]".parse().unwrap()
    }

    fn told(text: &str, is_past: bool) -> String {
        parse(text, &now(), is_past).map_or_else(|| "none".into(), |time| time.to_string())
    }

    #[test]
    fn times_in_the_past_are_the_latest_that_fit() {
        for (text, time) in [
            ("2h", "2026-12-17T11:30:00Z"),
            ("now", "2026-12-17T13:30:00Z"),
            ("now-2hours", "2026-12-17T11:30:00Z"),
            ("1h 30m", "2026-12-17T12:00:00Z"),
            ("18:00", "2026-12-16T17:00:00Z"),
            ("09:15:30", "2026-12-17T08:15:30Z"),
            ("today", "2026-12-16T23:00:00Z"),
            ("yesterday", "2026-12-15T23:00:00Z"),
            ("2026-12-01", "2026-11-30T23:00:00Z"),
            // Summer time.
            ("2026-07-01 03:00", "2026-07-01T01:00:00Z"),
            ("2026-12-01T03:00:00Z", "2026-12-01T03:00:00Z"),
        ] {
            assert_eq!(told(text, true), time, "{text}");
        }
        for text in ["", "5", "+2h", "soon", "25:00", "2026-13-01", "1500-01-01"] {
            assert_eq!(told(text, true), "none", "{text}");
        }
    }

    #[test]
    fn times_in_the_future_are_the_next_that_fit() {
        for (text, time) in [
            ("+2h", "2026-12-17T15:30:00Z"),
            ("2h", "2026-12-17T15:30:00Z"),
            ("now+2hours", "2026-12-17T15:30:00Z"),
            ("18:00", "2026-12-17T17:00:00Z"),
            ("03:00", "2026-12-18T02:00:00Z"),
            ("tomorrow", "2026-12-17T23:00:00Z"),
            ("2026-12-18T03:00", "2026-12-18T02:00:00Z"),
            ("now-2hours", "none"),
        ] {
            assert_eq!(told(text, false), time, "{text}");
        }
    }

    #[test]
    fn nothing_begins_yesterday() {
        assert!(future("yesterday").unwrap_err().contains("is in the past"));
        assert!(future("today").unwrap() <= clock::wall());
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "(now)?[-+]?[0-9:. T-]{0,20}[a-zA-Z]{0,6}", is_past: bool) {
            let _ = parse(&text, &now(), is_past);
        }
    }
}
