//! Parses `--time` and `--signal`, in the notation of Slurm.

use std::str::FromStr;

use crate::client::Error;
use crate::model::contact::ContactLimit;
use crate::model::task::{TimeLimit, Warning};
use crate::model::terms::GRACE_SECS_MAX;
use crate::model::time::Duration;

/// Seconds between the signal and the time limit if the user does not say how many, as in Slurm.
const BEFORE_SECS: u64 = 60;

/// Signals by name, with their numbers on Linux.
const SIGNALS: [(&str, i32); 11] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ABRT", 6),
    ("USR1", 10),
    ("USR2", 12),
    ("ALRM", 14),
    ("TERM", 15),
    ("CONT", 18),
    ("TSTP", 20),
    ("URG", 23),
];

/// The value of `--time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeOption {
    pub(crate) secs: u64,
    /// Whether a user who does not know Slurm may have meant another time, as with `24:00`.
    is_unclear: bool,
}

impl TimeOption {
    pub(crate) const fn exact(secs: u64) -> Self {
        Self { secs, is_unclear: false }
    }

    /// A line that says how an unclear value is read.
    pub(crate) fn reading(self) -> Option<String> {
        let time = humantime::format_duration(Duration::from_secs(self.secs));
        self.is_unclear.then(|| {
            format!("--time is read as in Slurm: {time}; for another limit, add a unit: 90s, 24h")
        })
    }
}

impl FromStr for TimeOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let secs = duration(text)?;
        let numbers: Option<Vec<u64>> = text.split(':').map(number).collect();
        Ok(Self { secs, is_unclear: secs > 0 && numbers.is_some_and(|numbers| numbers.len() < 3) })
    }
}

/// Parses a duration, and returns its seconds. Numbers without a unit have the meaning that they
/// have in Slurm: `90` and `24:00` are minutes.
pub(crate) fn duration(text: &str) -> Result<u64, String> {
    let parsed = match text.ends_with(char::is_alphabetic) {
        // In lower case, because `humantime` reads `90M` as 90 months.
        true => humantime::parse_duration(&text.to_ascii_lowercase())
            .ok()
            .map(|time| time.as_secs() + u64::from(time.subsec_nanos() > 0)),
        false => slurm(text),
    };
    parsed.ok_or_else(|| {
        format!("`{text}` is not a duration; examples: 12h, 90 (minutes), 1:30:00, 2-12:00")
    })
}

/// `M`, `M:S`, `H:M:S`, `D-H`, `D-H:M` or `D-H:M:S`.
fn slurm(text: &str) -> Option<u64> {
    let (days, clock) = match text.split_once('-') {
        Some((days, clock)) => (Some(number(days)?), clock),
        None => (None, text),
    };
    let clock: Vec<u64> = clock.split(':').map(number).collect::<Option<_>>()?;
    let (hours, minutes, seconds) = match (days, clock.as_slice()) {
        (None, [minutes]) => (0, *minutes, 0),
        (None, [minutes, seconds]) => (0, *minutes, *seconds),
        (Some(_), [hours]) => (*hours, 0, 0),
        (Some(_), [hours, minutes]) => (*hours, *minutes, 0),
        (_, [hours, minutes, seconds]) => (*hours, *minutes, *seconds),
        _ => return None,
    };
    Some(((days.unwrap_or(0) * 24 + hours) * 60 + minutes) * 60 + seconds)
}

/// A number without a sign. 32 bits, so that no sum is too large.
fn number(text: &str) -> Option<u64> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse::<u32>().ok().filter(|_| digits).map(u64::from)
}

/// Parses `[B:]SIGNAL[@SECONDS]`. The signal is a name or a number.
pub(crate) fn warning(text: &str) -> Result<Warning, String> {
    // Slurm's `R` lets a job overlap a reservation, which no job here does.
    let is_flag = |flag| "BRbr".contains(flag);
    let flagged = text.split_once(':').filter(|(flags, _)| flags.chars().all(is_flag));
    let (flags, rest) = flagged.unwrap_or(("", text));
    let command_only = flags.contains(['B', 'b']);
    let (name, before) = match rest.split_once('@') {
        Some((name, before)) => (name, number(before)),
        None => (rest, Some(BEFORE_SECS)),
    };
    let upper = name.to_ascii_uppercase();
    let short = upper.strip_prefix("SIG").unwrap_or(&upper);
    let known = SIGNALS.iter().find(|(name, number)| *name == short || number.to_string() == short);
    let names = || SIGNALS.map(|(name, _)| name).join(", ");
    let (_, signal) = known.ok_or_else(|| format!("`{name}` is not one of {}", names()))?;
    let before_secs = before.ok_or_else(|| {
        format!("`{text}` does not end with a number of seconds; example: USR1@90")
    })?;
    Ok(Warning { signal: *signal, before_secs, command_only })
}

/// The time limit of a job, with the signal before it.
pub(crate) fn limit(
    secs: Option<u64>,
    warning: Option<Warning>,
) -> Result<Option<TimeLimit>, Error> {
    if warning.is_some() && secs.is_none() {
        return Err(Error::usage("--signal needs --time"));
    }
    Ok(secs.filter(|secs| *secs > 0).map(|secs| TimeLimit { secs, warning }))
}

/// Parses the value of `--restart-on`.
pub(crate) fn restart_on(text: &str) -> Result<ContactLimit, String> {
    match text.strip_prefix("node-loss") {
        Some("") => Ok(ContactLimit::DEFAULT),
        Some(rest) if rest.starts_with(':') => duration(&rest[1..]).map(ContactLimit),
        _ => Err(format!("`{text}` is not node-loss or node-loss:TIME")),
    }
}

/// Parses the value of `--grace`. A number is in seconds, as for `--signal`.
pub(crate) fn grace(text: &str) -> Result<u32, String> {
    let secs = number(text).map_or_else(|| duration(text), Ok)?;
    let too_long =
        || format!("other jobs would wait too long: take {}m or less", GRACE_SECS_MAX / 60);
    u32::try_from(secs).ok().filter(|secs| *secs <= GRACE_SECS_MAX).ok_or_else(too_long)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn durations_are_those_of_slurm_or_have_a_unit() {
        const HOUR: u64 = 3600;
        for (text, secs) in [
            ("90", 90 * 60),
            ("24:00", 24 * 60),
            ("1:30:00", HOUR * 3 / 2),
            ("100:00:00", 100 * HOUR),
            ("2-12", 60 * HOUR),
            ("2-12:00", 60 * HOUR),
            ("1-00:00:01", 24 * HOUR + 1),
            ("0", 0),
            ("12h", 12 * HOUR),
            ("90m", 90 * 60),
            ("90M", 90 * 60),
            ("1h 30m", HOUR * 3 / 2),
            ("2d", 48 * HOUR),
            ("45s", 45),
            ("1ms", 1),
        ] {
            assert_eq!(duration(text), Ok(secs), "{text}");
        }
        for text in ["", "-5", "+5", "1:2:3:4", "1-", "-", "1.5", "1-1-1", "soon", "h", "5x", ":"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_time_that_may_be_misread_is_explained() {
        let is_explained = |text: &str| text.parse::<TimeOption>().unwrap().reading().is_some();
        assert!(["3600", "24:00"].into_iter().all(is_explained));
        assert!(!["0", "1h", "1:30:00", "2-12", "2-12:00"].into_iter().any(is_explained));
    }

    #[test]
    fn a_signal_has_a_name_or_a_number_and_a_time() {
        let usr1 =
            |before_secs, command_only| Ok(Warning { signal: 10, before_secs, command_only });
        assert_eq!(warning("USR1@90"), usr1(90, false));
        assert_eq!(warning("R:USR1@90"), usr1(90, false));
        assert_eq!(warning("SIGUSR1"), usr1(60, false));
        assert_eq!(warning("B:10@300"), usr1(300, true));
        for text in ["", "USR1@", "USR1@1m", "USR3@90", "KILL", "0@5", "@90", "X:USR1@90"] {
            assert!(warning(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "[0-9:. -]{0,30}[a-zA-Z@]{0,4}[0-9]{0,12}") {
            let _ = (duration(&text), warning(&text));
        }
    }
}
