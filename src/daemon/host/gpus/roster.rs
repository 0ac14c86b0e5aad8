//! Remembers the GPUs of this machine across restarts.
//!
//! A driver does not mention a GPU that has failed before its start. Without this list, a server
//! that has lost a GPU at a reboot would look healthy.

use std::fs;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::best_effort;
use crate::config::Config;
use crate::gpu::{Device, Reading};
use crate::model::compat::reasons::Fault;
use crate::model::id::GpuUuid;
use crate::model::report::{GPUS_MAX, GpuHealth};

/// The name of the file in the state directory.
pub(crate) const ROSTER: &str = "known-gpus";

pub(super) struct Roster {
    file: PathBuf,
    /// What the file contains.
    stored: Stored,
    /// The cards that the driver has reported since the start of this daemon.
    seen: Vec<Card>,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    /// The setting and the variables that choose the GPUs. Another choice begins another list.
    choice: Vec<String>,
    cards: Vec<Card>,
}

/// A whole GPU, whether or not it is divided into MIG slices.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Card {
    uuid: GpuUuid,
    model: String,
    capability: u16,
    memory_bytes: u64,
}

impl Roster {
    /// A damaged file counts as an empty list.
    pub(super) fn open(config: &Config) -> Self {
        let masks = ["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"];
        let masks = masks.map(|name| std::env::var(name).unwrap_or_default());
        let choice: Vec<String> = [config.gpus.clone()].into_iter().chain(masks).collect();

        let file = config.paths.dir.join(ROSTER);
        let text = fs::read(&file).unwrap_or_default();
        let stored: Stored = serde_json::from_slice(&text).unwrap_or_default();
        let cards = if stored.choice == choice { stored.cards } else { Vec::new() };
        Self { file, stored: Stored { choice, cards }, seen: Vec::new() }
    }

    /// Adds the GPUs that are missing since the start to a reading, as broken ones.
    pub(super) fn complete(&mut self, mut reading: Reading) -> Reading {
        // A reading without GPUs has a note that names the cause.
        let Some(last_index) = reading.gpus.iter().map(|gpu| gpu.index).max() else {
            return reading;
        };
        self.note(&reading.gpus);
        let missing = self.missing(&reading.gpus);
        self.store([&self.seen[..], &missing].concat());

        if !missing.is_empty() {
            let lost = missing.len();
            let all = self.stored.cards.len();
            let note = format!("{lost} of {all} GPUs missing: run `gpuvine doctor` there");
            reading.warning.get_or_insert(note);
        }
        let numbered = (last_index.saturating_add(1)..u32::MAX).zip(missing);
        reading.gpus.extend(numbered.map(|(index, card)| card.broken(index)));
        reading
    }

    fn note(&mut self, gpus: &[Device]) {
        for gpu in gpus.iter().filter(|gpu| !gpu.card().is_nameless()) {
            if self.seen.len() < GPUS_MAX && self.seen.iter().all(|card| card.uuid != *gpu.card()) {
                let Device { capability, memory_bytes, .. } = *gpu;
                let model = gpu.model.clone();
                self.seen.push(Card { uuid: gpu.card().clone(), model, capability, memory_bytes });
            }
        }
    }

    /// Each new card counts as the replacement of a stored one, and so does each GPU that is too
    /// broken to report its UUID.
    fn missing(&self, gpus: &[Device]) -> Vec<Card> {
        let nameless = gpus.iter().filter(|gpu| gpu.card().is_nameless()).count();
        let count = self.stored.cards.len().saturating_sub(self.seen.len() + nameless);
        let is_unseen = |card: &&Card| self.seen.iter().all(|seen| seen.uuid != card.uuid);
        self.stored.cards.iter().filter(is_unseen).take(count).cloned().collect()
    }

    fn store(&mut self, cards: Vec<Card>) {
        // The list does not shrink while a GPU has no UUID.
        if cards.len() >= self.stored.cards.len() && cards != self.stored.cards {
            self.stored.cards = cards;
            let text = serde_json::to_vec_pretty(&self.stored).unwrap_or_default();
            best_effort::write(&self.file, text);
        }
    }
}

impl Card {
    fn broken(self, index: u32) -> Device {
        let Self { uuid, model, capability, memory_bytes } = self;
        let health =
            GpuHealth::Broken(Fault::GpuMissing.with(": run `gpuvine doctor` on its node"));
        Device { uuid, index, model, capability, memory_bytes, health, ..Device::default() }
    }
}
