//! `--gpu-bind`: which of a step's GPUs on a node each of its processes sees.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::slurm::processes::count;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Binding {
    All,
    /// Each process sees so many of its own.
    PerTask(u32),
    /// So many processes in a row see the same one.
    Single(u32),
    /// The GPUs of each process as bits. The list repeats.
    Masks(Vec<u64>),
}

/// Most repetitions of an entry of a list that count: a node has no more processes.
const REPEATS_MAX: usize = 512;

impl FromStr for Binding {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let lower = text.to_lowercase();
        let value = lower.trim_start_matches("verbose").trim_start_matches(',');
        let masks = |list: &str, mask: fn(&str) -> Option<u64>| {
            let mut masks = Vec::new();
            for entry in list.split(',').take(REPEATS_MAX) {
                let (value, repeats) = entry.split_once('*').unwrap_or((entry, "1"));
                let repeats = REPEATS_MAX.min(count(repeats).ok()?.get() as usize);
                masks.extend(std::iter::repeat_n(mask(value)?, repeats));
            }
            masks.truncate(REPEATS_MAX);
            Some(Self::Masks(masks))
        };
        let parsed = match value.split_once(':').unwrap_or((value, "")) {
            // Processes are not bound to CPUs, so all GPUs are equally close.
            ("" | "closest" | "none", "") => Some(Self::All),
            ("per_task", each) => count(each).ok().map(|each| Self::PerTask(each.get())),
            ("single", each) => count(each).ok().map(|each| Self::Single(each.get())),
            ("map_gpu", list) => {
                masks(list, |gpu| 1_u64.checked_shl(number(gpu)?.try_into().ok()?))
            }
            ("mask_gpu", list) => masks(list, number),
            _ => None,
        };
        let kinds = "none, closest, single:N, per_task:N, map_gpu:0,1 or mask_gpu:0x1,0x2";
        parsed.ok_or_else(|| format!("--gpu-bind {text}: use {kinds}"))
    }
}

fn number(text: &str) -> Option<u64> {
    text.strip_prefix("0x").map_or_else(|| text.parse(), |hex| u64::from_str_radix(hex, 16)).ok()
}

impl Binding {
    /// Those of a step's GPUs that the process with this number on the node sees.
    pub(super) fn choose(&self, gpus: &[usize], local: usize) -> Vec<usize> {
        let is_seen = |position: &usize| match self {
            Self::All => true,
            Self::PerTask(each) => position.checked_div(*each as usize) == Some(local),
            Self::Single(each) => local / (*each).max(1) as usize % gpus.len() == *position,
            Self::Masks(masks) => {
                let mask = masks.iter().cycle().nth(local).copied().unwrap_or(0);
                mask.unbounded_shr(*position as u32) & 1 == 1
            }
        };
        (0..gpus.len()).filter(is_seen).map(|position| gpus[position]).collect()
    }
}
