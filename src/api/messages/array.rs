//! Text for how far an array is.

use super::{NAMED_MAX, exit_status};
use crate::core::node::snapshot::ArraySnapshot;
use crate::model::array::Indexes;

/// For example `4 running, 3 succeeded, 3 failed: elements 17-18 (exit code 3), 20 (node lost)`.
/// `never_ran` says what became of those that never ran.
pub(super) fn progress(array: &ArraySnapshot, never_ran: &str) -> String {
    let counts = [
        (array.waiting, "waiting"),
        (array.running, "running"),
        (array.succeeded, "succeeded"),
        (array.cancelled, never_ran),
        (array.failed, "failed"),
    ];
    let counts = counts.iter().filter(|(number, _)| *number > 0);
    let counts: Vec<String> = counts.map(|(number, what)| format!("{number} {what}")).collect();
    let counts = counts.join(", ");
    let (mut parts, mut unnamed, mut room) = (Vec::new(), array.failed, NAMED_MAX);
    for (status, indexes) in &array.failures {
        let ranges: Vec<Indexes> = indexes.ranges().take(room).collect();
        room -= ranges.len();
        unnamed -= ranges.iter().map(Indexes::len).sum::<u32>();
        let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
        if !ranges.is_empty() {
            // Can be pasted after `--array`.
            parts.push(format!("{} ({})", ranges.join(","), exit_status(*status)));
        }
    }
    let elements = if array.failed == 1 { "element" } else { "elements" };
    match unnamed {
        _ if parts.is_empty() => counts,
        0 => format!("{counts}: {elements} {}", parts.join(", ")),
        more => format!("{counts}: {elements} {} and {more} more", parts.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::exit_status::ExitStatus;

    #[test]
    fn the_first_failures_are_named() {
        let mut array = ArraySnapshot {
            positions: crate::core::node::snapshot::ElementPositions::default(),
            spec: "0-99".parse().unwrap(),
            waiting: 90,
            running: 4,
            succeeded: 6,
            failed: 0,
            cancelled: 0,
            failures: Vec::new(),
            unnamed_failures: 0,
            readable: 0,
        };
        assert_eq!(progress(&array, "cancelled"), "90 waiting, 4 running, 6 succeeded");
        let failures = |status, indexes: &str| (status, indexes.parse().unwrap());
        array.failures = vec![
            failures(ExitStatus::Code(3), "10-19,30,32,34"),
            failures(ExitStatus::Lost, "40-41,50"),
        ];
        (array.waiting, array.running, array.failed) = (0, 0, 94);
        assert_eq!(
            progress(&array, "cancelled"),
            "6 succeeded, 94 failed: elements 10-19,30,32,34 (exit code 3), 40-41 (node lost) and 79 more"
        );
        array.failures.truncate(1);
        array.failed = 13;
        assert_eq!(
            progress(&array, "cancelled"),
            "6 succeeded, 13 failed: elements 10-19,30,32,34 (exit code 3)"
        );
    }
}
