//! Whether a condition that users write is true of GPUs and their node.

use super::names::{contains, matches_gpu};
use crate::model::card::card_memory;
use crate::model::filter::{Comparison, Filter, Number, Text};
use crate::model::id::NodeId;
use crate::model::report::{Gpu, Report};

/// Whether a condition is true of a node and one of its GPUs, if it has any. What is unknown equals
/// nothing.
pub(super) fn is_true(filter: &Filter, report: &Report, gpu: Option<&Gpu>) -> bool {
    match filter {
        Filter::All(parts) => parts.iter().all(|part| is_true(part, report, gpu)),
        Filter::Any(parts) => parts.iter().any(|part| is_true(part, report, gpu)),
        Filter::Not(part) => !is_true(part, report, gpu),
        Filter::Number(what, how, value) => {
            let number = |gpu: &Gpu| match what {
                Number::Capability => gpu.capability.into(),
                Number::Memory => card_memory(gpu.memory_bytes),
            };
            gpu.map(number).is_some_and(|number| number > 0 && how.holds(number, *value))
        }
        Filter::Text(what, how, text) => {
            let is_it = |found: &String| match how {
                Comparison::Contains if *what == Text::Model => {
                    gpu.is_some_and(|gpu| matches_gpu(text, gpu))
                }
                Comparison::Contains => contains(text, found),
                _ => text == found,
            };
            match what {
                Text::Label(key) => report.labels.get(key).is_some_and(is_it),
                Text::Model => gpu.is_some_and(|gpu| is_it(&gpu.model)),
                Text::Node => is_it(&report.name) || is_id(text, report.node),
            }
        }
        Filter::Word(word) => {
            report.labels.iter().any(|(key, value)| word == key || word == value)
                || gpu.is_some_and(|gpu| matches_gpu(word, gpu))
        }
    }
}

/// Whether a condition names the model of a GPU, or with `node_counts` its node. What it only
/// excludes does not count.
pub(super) fn names(filter: &Filter, report: &Report, gpu: &Gpu, node_counts: bool) -> bool {
    match filter {
        Filter::All(parts) | Filter::Any(parts) => {
            parts.iter().any(|part| names(part, report, gpu, node_counts))
        }
        Filter::Text(Text::Model, ..) => is_true(filter, report, Some(gpu)),
        Filter::Text(Text::Node, ..) => node_counts && is_true(filter, report, Some(gpu)),
        Filter::Word(word) => matches_gpu(word, gpu),
        Filter::Not(_) | Filter::Number(..) | Filter::Text(Text::Label(_), ..) => false,
    }
}

/// Compares only texts that are long enough: to write an id takes microseconds.
fn is_id(text: &str, node: NodeId) -> bool {
    text.len() > 40 && text == node.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::testing::{gpu, report};

    fn is_true_of(report: &Report, filter: &str) -> bool {
        is_true(&filter.parse().unwrap(), report, report.gpus.first())
    }

    #[test]
    fn conditions_compare_what_a_node_reports() {
        let a100 = Gpu { capability: 80, ..gpu("a", "NVIDIA A100-SXM4-80GB", 79) };
        let mut node = report(1, vec![a100]);
        node.labels = [("rack", "b"), ("fast-disk", ""), ("desk", "room 3")]
            .map(|(key, value)| (key.into(), value.into()))
            .into();
        for condition in [
            "model ~ a100 & memory >= 80G & (rack = a | rack = b)",
            "memory = 80G",
            "capability >= 8.0 & capability < 8.6",
            "node = n1 & node != n2 & node ~ N",
            // Words alone, as in Slurm.
            "a100 & fast-disk & b",
            "desk ~ ROOM & desk = 'room 3'",
            // It has no such label.
            "row != 1",
            "model !~ a10 & !a10 & desk ~ oom",
        ] {
            assert!(is_true_of(&node, condition), "{condition}");
            assert!(!is_true_of(&node, &format!("!({condition})")), "{condition}");
        }
        assert!(is_true_of(&node, &format!("node = {}", node.node)));
        assert!(!is_true_of(&node, "rack = B") && !is_true_of(&node, "row = 1"));
    }

    #[test]
    fn what_a_gpu_does_not_report_equals_nothing() {
        let node = report(1, vec![gpu("a", "MI300X", 192)]);
        assert!(!is_true_of(&node, "capability < 9.0") && !is_true_of(&node, "capability = 0.0"));
        assert!(!is_true_of(&report(1, vec![]), "memory < 1T | model ~ ''"));
    }
}
