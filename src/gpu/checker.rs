//! Decides when CUDA is probed, and takes the GPUs away on which it does not work.

use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::SystemTime;

use super::probe::{Findings, HidingVerdict, Probe};
use super::{Device, Query};
use crate::clock;
use crate::model::report::GpuHealth;
use crate::model::time::{Duration, Instant};

/// Time between two probes while all GPUs work, while one does not, and then if a user asks.
const EVERY: Duration = Duration::from_mins(5);
const EVERY_WHILE_BROKEN: Duration = Duration::from_secs(25);
const EVERY_WHEN_ASKED: Duration = Duration::from_secs(1);

/// How long a read waits for a probe that it needs. After 10 s its driver would count as hung.
const PATIENCE: Duration = Duration::from_secs(7);

/// How long a probe may take. CUDA starts slowly on machines with many GPUs.
const ENDS_WITHIN: Duration = Duration::from_mins(2);

/// Probes CUDA from time to time.
#[derive(Debug)]
pub(super) struct Checker {
    probe: Probe,
    running: Option<Receiver<(Findings, HidingVerdict)>>,
    /// When the last probe was started.
    started: Instant,
    /// Whether a probe has to start as soon as none runs.
    is_needed: bool,
    /// Whether the next read waits for that probe. Later ones do not, because it may hang.
    is_awaited: bool,
    stamp: Option<SystemTime>,
    findings: Option<Findings>,
    /// Once hiding works, it is not tried again before the driver changes.
    hiding: HidingVerdict,
}

impl Checker {
    pub(super) fn new(probe: Probe) -> Self {
        let stamp = probe.stamp();
        Self {
            probe,
            running: None,
            started: Instant::ZERO,
            is_needed: true,
            is_awaited: true,
            stamp,
            findings: None,
            hiding: HidingVerdict::Unknown,
        }
    }

    /// The driver may be another one from now on. No GPU is offered before the next probe.
    pub(super) fn forget(&mut self) {
        self.findings = None;
        self.hiding = HidingVerdict::Unknown;
        self.running = None;
        (self.is_needed, self.is_awaited) = (true, true);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The newest major version of CUDA that tasks can use. With `cuda-compat`, it is newer than
    /// that of the driver, so it is unknown until CUDA has started.
    pub(super) fn cuda_max(&self) -> Option<u8> {
        self.findings.as_ref()?.cuda_max
    }

    /// Starts a probe if one is due, and waits for it if it is needed now. Returns findings that
    /// are new. `is_broken` says whether a GPU was broken at the last read.
    pub(super) fn update(&mut self, query: Query, is_broken: bool) -> Option<&Findings> {
        if query.is_idle && self.findings.is_some() {
            // While a probe counts as running, the node would open the driver every second.
            self.receive(clock::now());
            return None;
        }
        let stamp = self.probe.stamp();
        let has_new_driver = std::mem::replace(&mut self.stamp, stamp) != stamp;
        if has_new_driver && self.hiding == HidingVerdict::Works {
            self.hiding = HidingVerdict::Unknown;
        }
        let is_asked = query.checks_cuda || has_new_driver;
        self.is_needed |= is_asked;
        let waits = std::mem::take(&mut self.is_awaited) || is_asked;
        let until = clock::now() + if waits { PATIENCE } else { Duration::ZERO };
        let mut is_new = self.receive(until);
        let every = match (is_broken, query.details) {
            (false, _) => EVERY,
            (true, false) => EVERY_WHILE_BROKEN,
            (true, true) => EVERY_WHEN_ASKED,
        };
        let is_due = self.findings.is_none() || clock::now().since(self.started) >= every;
        if self.running.is_none() && (self.is_needed || is_due) {
            self.start();
            is_new |= self.receive(until);
        }
        self.findings.as_ref().filter(|_| is_new)
    }

    fn start(&mut self) {
        let (send, received) = sync_channel(1);
        let probe = self.probe.clone();
        let hiding_works = self.hiding == HidingVerdict::Works;
        let run = move || -> std::io::Result<(Findings, HidingVerdict)> {
            let findings = probe.run(ENDS_WITHIN)?;
            if hiding_works {
                return Ok((findings, HidingVerdict::Works));
            }
            let hiding = probe.try_hiding(&findings, ENDS_WITHIN)?;
            Ok((findings, hiding))
        };
        // If no thread starts, the channel closes, and a later read tries again.
        let _ = std::thread::Builder::new().name("probe".into()).spawn(move || match run() {
            Ok(found) => drop(send.send(found)),
            Err(error) => tracing::warn!(%error, "cannot check whether CUDA works"),
        });
        self.running = Some(received);
        self.started = clock::now();
        self.is_needed = false;
    }

    /// Waits for the running probe. Returns whether it has findings.
    fn receive(&mut self, until: Instant) -> bool {
        let Some(running) = &self.running else { return false };
        let received = running.recv_timeout(until.since(clock::now()));
        if received != Err(RecvTimeoutError::Timeout) {
            self.running = None;
        }
        let Ok((findings, hiding)) = received else { return false };

        self.findings = Some(findings);
        let has_changed = self.hiding != hiding;
        self.hiding = hiding;
        if has_changed && let Some(problem) = self.hiding_problem() {
            tracing::warn!("{problem}");
        }
        true
    }

    /// Why tasks would fail because the other GPUs are hidden from them, and what helps.
    pub(super) fn hiding_problem(&self) -> Option<String> {
        let fault = self.hiding.fault()?;
        Some(format!("{fault}: set `hide_gpus = false` in config.toml and restart the daemon"))
    }

    /// Marks the GPUs as broken on which a new program could not use CUDA.
    pub(super) fn judge(&self, devices: &mut [Device]) {
        // With MIG, CUDA shows a process only one slice and no other GPU.
        let can_compare = devices.iter().all(|device| device.parent.is_none());
        for device in devices.iter_mut().filter(|device| device.health == GpuHealth::Usable) {
            let uuid = &device.uuid.0;
            let why = match &self.findings {
                None => "it is not known yet whether CUDA works".to_owned(),
                Some(Findings { driver: Err(why), .. }) => why.clone(),
                Some(Findings { cuda: Err(error), .. }) => {
                    format!("CUDA does not start ({error}): run `gpuvine doctor` on its node")
                }
                Some(Findings { driver: Ok(known), cuda: Ok(seen), .. })
                    if can_compare && Findings::lacks(uuid, known, seen) =>
                {
                    "CUDA does not show it to tasks: run `gpuvine doctor` on its node".to_owned()
                }
                Some(_) => {
                    // Most jobs work without NVML, and a slow machine may only seem to hang.
                    if matches!(self.hiding, HidingVerdict::BreaksCuda(_))
                        && let Some(why) = self.hiding_problem()
                    {
                        device.health = GpuHealth::Broken(why);
                    }
                    continue;
                }
            };
            device.health = GpuHealth::Broken(why);
            device.lacks_cuda = self.findings.is_some();
        }
    }
}
