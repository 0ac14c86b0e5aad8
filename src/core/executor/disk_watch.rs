//! Decides which user is about to fill a disk.
//!
//! That is the one whose files are growing, and have lately grown most. A job of that user is
//! stopped when less than the disk's margin is free, and less than a quarter of what the user's
//! running jobs have written. So small jobs can still use the margin. By the same rule, a user
//! gets no further task there whose ended jobs have left that much.

use std::collections::BTreeMap;

/// A user counts as still writing at a rate that fills the disk within so many minutes.
const FILLS_WITHIN_MINS: u64 = 8 * 60;

/// Bytes in the files that running tasks have changed, by the time of the last change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) in_all: u64,
    pub(crate) last_hour: u64,
    pub(crate) last_minute: u64,
}

impl Written {
    /// Whether this is the flood of a runaway job, and not the work of days.
    pub(crate) fn is_flood(self, margin: u64) -> bool {
        self.last_hour >= margin / 4 && self.last_hour >= self.in_all - self.in_all / 16
    }

    /// Counts a file that was changed so many seconds ago.
    pub(crate) fn add(&mut self, bytes: u64, secs_ago: u64) {
        self.in_all += bytes;
        self.last_hour += if secs_ago <= 3_600 { bytes } else { 0 };
        self.last_minute += if secs_ago <= 60 { bytes } else { 0 };
    }
}

#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    /// The free bytes at the last measurement, or the most since.
    free: Option<u64>,
    /// The user whose job was stopped in this shortage. The margin is there for the others.
    stopped: Option<String>,
    growth: BTreeMap<String, Growth>,
}

#[derive(Clone, Copy, Debug)]
struct Growth {
    /// The size of a user's files at the last measurement.
    bytes: u64,
    /// What they have gained. Each measurement forgets an eighth of it.
    lately: u64,
}

impl DiskWatch {
    /// Whether to measure what tasks have written. That reads all their folders, so it is done
    /// only while little is free, and when that has become less.
    pub(crate) fn should_measure(&mut self, free: u64, margin: u64) -> bool {
        if free >= margin {
            self.stopped = None;
        }
        if free >= 2 * margin {
            self.growth.clear();
        }
        let before = self.free.unwrap_or(u64::MAX);
        let is_due = free < 2 * margin && free < before - before / 16;
        self.free = Some(if is_due { free } else { free.max(self.free.unwrap_or(0)) });
        is_due
    }

    /// The user of whom a job has to stop.
    pub(crate) fn culprit<'a>(
        &mut self,
        free: u64,
        margin: u64,
        users: impl Iterator<Item = (&'a str, Written)>,
    ) -> Option<&'a str> {
        let mut before = std::mem::take(&mut self.growth);
        let mut growing = Vec::new();
        for (user, written) in users {
            let bytes = written.in_all;
            let old = before
                .remove(user)
                .unwrap_or(Growth { bytes: bytes - written.last_hour, lately: 0 });
            let lately = (old.lately - old.lately / 8 + bytes).saturating_sub(old.bytes);
            self.growth.insert(user.to_owned(), Growth { bytes, lately });
            if bytes.saturating_sub(old.bytes).min(written.last_minute) > free / FILLS_WITHIN_MINS {
                growing.push((lately, user, written));
            }
        }
        let (_, user, written) = growing.into_iter().max_by_key(|(lately, ..)| *lately)?;
        let is_other = self.stopped.as_ref().is_some_and(|stopped| stopped != user);
        let limit = if is_other { margin / 4 } else { margin };
        if free >= limit || !takes_too_much(written.in_all, free, margin) {
            return None;
        }
        self.stopped.get_or_insert_with(|| user.to_owned());
        Some(user)
    }
}

/// Whether a user with so many bytes on a disk has to leave the rest of it to others.
pub(crate) fn takes_too_much(bytes: u64, free: u64, margin: u64) -> bool {
    bytes >= margin / 4 && free < margin.min(bytes / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(files: &[(u64, u64)]) -> Written {
        let mut written = Written::default();
        files.iter().for_each(|(bytes, secs_ago)| written.add(*bytes, *secs_ago));
        written
    }

    #[test]
    fn the_writer_is_stopped_and_a_larger_training_can_still_save() {
        let ada = ("ada", written(&[(5_000, 90_000), (100, 1)]));
        let mut watch = DiskWatch::default();
        let stop = (0..6_000).rev().step_by(10).find_map(|free| {
            let users = [ada, ("bob", written(&[(6_000 - free, 0)]))];
            watch.should_measure(free, 1_000).then_some(())?;
            Some((watch.culprit(free, 1_000, users.into_iter())?, free))
        });
        assert!(matches!(stop, Some(("bob", 900..1_000))), "{stop:?}");
        let saving = |bytes| [("ada", written(&[(5_000, 90_000), (bytes, 1)]))].into_iter();
        assert_eq!(watch.culprit(500, 1_000, saving(500)), None);
        assert_eq!(watch.culprit(200, 1_000, saving(800)), Some("ada"));
    }

    #[test]
    fn a_job_that_has_just_saved_a_large_model_is_not_stopped_for_a_smaller_runaway() {
        let mut watch = DiskWatch::default();
        let stop = (0..3_500).rev().step_by(100).find_map(|free| {
            // Ada's temporary checkpoint comes and goes.
            let ada = ("ada", written(&[(4_500 + free % 200, 4)]));
            let users = [ada, ("bob", written(&[(3_500 - free, 0)]))];
            watch.should_measure(free, 3_300).then_some(())?;
            watch.culprit(free, 3_300, users.into_iter())
        });
        assert_eq!(stop, Some("bob"));
    }

    #[test]
    fn a_slow_writer_is_stopped_and_not_the_training_that_saves_meanwhile() {
        let ada = written(&[(100_000, 90_000), (3_000, 1)]);
        let bob = written(&[(60_000, 7_000), (35_400, 900), (600, 1)]);
        let users = [("ada", ada), ("bob", bob)].into_iter();
        assert_eq!(DiskWatch::default().culprit(20_000, 32_000, users), Some("bob"));
        assert!(!ada.is_flood(2_000) && written(&[(3_000, 1)]).is_flood(2_000));
    }

    #[test]
    fn no_job_is_stopped_for_what_another_program_writes() {
        let users = [("small", written(&[(200, 0)])), ("quiet", written(&[(9_000, 600)]))];
        assert_eq!(DiskWatch::default().culprit(0, 1_000, users.into_iter()), None);
    }

    #[test]
    fn a_disk_that_stays_nearly_full_is_measured_once() {
        let mut watch = DiskWatch::default();
        let measured = [500, 500, 490, 460, 0, 0].map(|free| watch.should_measure(free, 1_000));
        assert_eq!(measured, [true, false, false, true, true, false]);
    }
}
