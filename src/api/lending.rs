//! The requests with which an owner lends a workstation. See `docs/admin/node.md`.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::text::{printable, shorten};
use crate::model::time::minute_of_day;

const DAYS: [&str; 7] =
    ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// When a workstation is lent. All conditions have to hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct Schedule {
    /// As for `gpuvine lend --hours`; empty for all times.
    pub(crate) hours: Vec<String>,
    /// For how long no other program must have used a GPU.
    pub(crate) idle_secs: Option<u32>,
}

/// `POST /v1/lending`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum LendingChange {
    /// What is left out stays.
    Lend {
        schedule: Option<Schedule>,
        /// The user whose jobs always run there.
        owner: Option<String>,
        /// The local account that may lend it and take it back, if that is not the caller's.
        account: Option<String>,
        /// The longest time that jobs of others get to save their work.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        max_grace_secs: Option<u32>,
    },
    /// Takes it back, for a time or until it is lent again. With `now`, jobs get no time to save.
    Reclaim { secs: Option<u32>, now: bool },
    /// Makes it a node like others.
    Unset,
}

/// `GET /v1/lending`, and the answer to [`LendingChange`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct LendingView {
    pub(crate) node: String,
    /// `None` if it is a node like others.
    pub(crate) owner: Option<String>,
    pub(crate) schedule: Schedule,
    /// The longest time that jobs of others get to save their work.
    pub(crate) max_grace_secs: Option<u32>,
    /// The account of the daemon, if all jobs run as that account.
    pub(crate) runs_jobs_as: Option<String>,
    /// Why it is not lent at present.
    pub(crate) closed_because: Option<String>,
    /// The jobs of others that run there: those that give way, and those that have not agreed to.
    pub(crate) preemptible_jobs: Vec<String>,
    pub(crate) other_jobs: Vec<String>,
    /// What a change means for waiting jobs, services and reservations.
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
}

/// Times of a week, such as `19-8`, `mon-fri 18:30-07:00` or `sat,sun`. A time that passes midnight
/// belongs to the day on which it begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hours {
    days: [bool; 7],
    from: u32,
    until: u32,
}

impl Hours {
    /// `day` is 0 on Monday, and `minute` counts from midnight.
    pub(crate) const fn includes(&self, day: usize, minute: u32) -> bool {
        let passes_midnight = self.until <= self.from;
        self.days[day] && minute >= self.from && (passes_midnight || minute < self.until)
            || passes_midnight && self.days[(day + 6) % 7] && minute < self.until
    }

    fn parse(text: &str) -> Option<Self> {
        let text = text.to_lowercase().replace('\u{2013}', "-").replace(' ', "");
        let (names, times) =
            text.split_at(text.find(|it: char| it.is_ascii_digit()).unwrap_or(text.len()));
        let day = |name: &str| DAYS.iter().position(|day| name.len() >= 2 && day.starts_with(name));
        let mut days = [names.is_empty(); 7];
        for range in names.split_terminator(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let (first, last) = (day(first)?, day(last)?);
            (first..=first + (last + 7 - first) % 7).for_each(|day| days[day % 7] = true);
        }
        let (from, until) = if times.is_empty() && !names.is_empty() {
            ("0", "24")
        } else {
            times.split_once('-')?
        };
        let from = minute_of_day(from)?;
        let until = minute_of_day(until)?;
        (from != until).then_some(Self { days, from, until })
    }
}

impl FromStr for Hours {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).filter(|_| text.len() <= 100).ok_or_else(|| {
            let text = shorten(printable(text), 40);
            format!("`{text}` names no hours; examples: 19-8, 'mon-fri 18:30-07:00', sat,sun")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_night_belongs_to_the_day_on_which_it_begins() {
        let nights: Hours = "Mon-Fri 6:30pm - 07:00".parse().unwrap();
        let times = [(0, 419), (0, 1_109), (0, 1_110), (5, 419), (5, 420), (5, 1_200)];
        assert_eq!(
            times.map(|(day, at)| nights.includes(day, at)),
            [false, false, true, true, false, false]
        );
        let weekend: Hours = "sat-mon".parse().unwrap();
        assert!(weekend.includes(0, 1_439) && !weekend.includes(1, 0));
        for wrong in ["", "8", "8-8", "8-25", "8:60-9", "s", "13pm-1", "1-2,3-4"] {
            assert!(wrong.parse::<Hours>().is_err(), "{wrong}");
        }
    }
}
