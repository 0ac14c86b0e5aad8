//! Options that do not go together. One source may not have both. Of two sources, such as a file
//! and the command line, the later one wins.

use std::path::Path;

use super::JobOptions;
use crate::client::Error;
use crate::client::progress::Progress;
use crate::model::gpu_spec::GpuSpec;
use crate::model::text::printable;

/// An option, or a kind of value of an option.
#[derive(Clone, Copy)]
struct Setting {
    name: &'static str,
    is_set: fn(&JobOptions) -> bool,
    /// Also removes the options that need it.
    unset: fn(&mut JobOptions),
}

/// A field that an option fills.
trait Field: Default {
    fn is_set(&self) -> bool;
}

impl Field for bool {
    fn is_set(&self) -> bool {
        *self
    }
}

impl<T> Field for Option<T> {
    fn is_set(&self) -> bool {
        self.is_some()
    }
}

impl<T> Field for Vec<T> {
    fn is_set(&self) -> bool {
        !self.is_empty()
    }
}

/// The [`Setting`] of a field. Further fields are those of options which need the first.
macro_rules! setting {
    ($name:literal, $($field:ident).+ $(, $dependent:ident)*) => {
        Setting {
            name: $name,
            is_set: |options| options.$($field).+.is_set(),
            unset: |options| {
                options.$($field).+ = Default::default();
                $(options.$dependent = Default::default();)*
            },
        }
    };
}

const ARRAY: Setting = setting!("--array", array);
const CHDIR: Setting = setting!("--chdir", chdir);
const DATA: Setting = setting!("--data", data);
const DEPS: Setting = setting!("--deps", deps);
const EACH: Setting = setting!("--each", each);
const EXCLUSIVE: Setting = setting!("--exclusive", exclusive);
const IMAGE: Setting = setting!("--image", image, entrypoint, shm_size);
const NO_UPLOAD: Setting = setting!("--no-upload", no_upload);
const OUT: Setting = setting!("--out", out, fresh);
const OUT_SHARED: Setting = setting!("--out-shared", out_shared, fresh);
const PREEMPTIBLE: Setting = setting!("--preemptible", preemptible, grace);
const PROJECT: Setting = setting!("--project", project);
const SHARE: Setting = setting!("--share", share);
const TTY: Setting = setting!("--tty", tty);

const SEVERAL_NODES: Setting =
    Setting { is_set: JobOptions::has_several_nodes, ..setting!("--nodes", nodes, keep_going) };

const NO_GPUS: Setting =
    Setting { is_set: |options| options.gpu_count() == 0, ..setting!("--gpus 0", gpus) };

const GPU_RANGE: Setting = Setting {
    name: "the range of --gpus",
    is_set: |options| options.gpus.as_ref().is_some_and(|gpus| gpus.most.is_some()),
    unset: |options| options.gpus.iter_mut().for_each(|gpus| gpus.most = None),
};

/// Pairs that [`JobOptions::check`] refuses.
const CONFLICTS: [(Setting, Setting); 15] = [
    (SHARE, EXCLUSIVE),
    (PROJECT, CHDIR),
    (PROJECT, NO_UPLOAD),
    (DATA, CHDIR),
    (DEPS, IMAGE),
    (SEVERAL_NODES, EACH),
    (TTY, ARRAY),
    (TTY, EACH),
    (TTY, setting!("--detach", detach)),
    (TTY, setting!("--error", files.error)),
    (TTY, setting!("--ntasks", shares.ntasks)),
    (TTY, setting!("--ntasks-per-node", ntasks_per_node)),
    (TTY, setting!("--output", files.output)),
    (TTY, PREEMPTIBLE),
    (TTY, setting!("--signal", signal)),
];

/// Pairs that a later step refuses with its own advice, or in which one option would do nothing.
const RIVALS: [(Setting, Setting); 16] = [
    (setting!("--auto", auto), setting!("--no-auto", no_auto)),
    (OUT, CHDIR),
    (OUT_SHARED, CHDIR),
    (OUT_SHARED, NO_UPLOAD),
    (TTY, setting!("--retries", retries)),
    (TTY, setting!("--restart-on", restart_on)),
    (SEVERAL_NODES, TTY),
    (SEVERAL_NODES, ARRAY),
    (SEVERAL_NODES, setting!("--node", node)),
    (GPU_RANGE, SEVERAL_NODES),
    (GPU_RANGE, EXCLUSIVE),
    (GPU_RANGE, SHARE),
    (NO_GPUS, SHARE),
    (NO_GPUS, setting!("--gpu-model", gpu_model)),
    (NO_GPUS, setting!("--gpu-mem", gpu_mem)),
    (NO_GPUS, setting!("--gpu-cap", gpu_cap)),
];

/// The options that a source has lost, each after the option that it has lost to.
#[derive(Default)]
#[must_use]
pub(crate) struct Overridden(Vec<(String, String)>);

impl Overridden {
    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Tells the user, in one line for each option that has won.
    pub(crate) fn tell(mut self, source: &Path, progress: &dyn Progress, quiet: bool) {
        self.0.sort();
        for group in self.0.chunk_by(|one, other| one.0 == other.0).filter(|_| !quiet) {
            let Some((winner, _)) = group.first() else { continue };
            let lost: Vec<&str> = group.iter().map(|(_, lost)| lost.as_str()).collect();
            let told = format!("{winner} overrides {} of {}", lost.join(", "), source.display());
            progress.message(&printable(&told));
        }
    }
}

impl JobOptions {
    /// Refuses options that contradict each other, or need another one. Call it after the merge:
    /// the option that one needs may be from another source.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let has = |setting: &Setting| (setting.is_set)(self);
        if let Some((one, other)) = CONFLICTS.iter().find(|(one, other)| has(one) && has(other)) {
            let (one, other) = (one.name, other.name);
            return Err(Error::usage(format!("{one} cannot be used with {other}: leave out one")));
        }
        self.check_has_no_bucket()?;
        let needs = [
            (("--grace", self.grace.is_some()), ("--preemptible", self.preemptible)),
            (("--keep-going", self.keep_going), ("--nodes", self.nodes.is_some())),
            (("--fresh", self.fresh), ("--out", has(&OUT) || has(&OUT_SHARED) || has(&EACH))),
            (("--entrypoint", self.entrypoint.is_some()), ("--image", has(&IMAGE))),
            (("--shm-size", self.shm_size.is_some()), ("--image", has(&IMAGE))),
        ];
        match needs.iter().find(|(a, b)| a.1 && !b.1) {
            Some(((one, _), (other, _))) => Err(Error::usage(format!("{one} needs {other}"))),
            None => Ok(()),
        }
    }

    /// Removes what contradicts a later source. Call it before the merge with that source.
    pub(crate) fn give_way(&mut self, later: &Self) -> Overridden {
        let mut overridden = Overridden::default();
        for &(one, other) in CONFLICTS.iter().chain(&RIVALS) {
            for (winner, loser) in [(one, other), (other, one)] {
                // A job must not move to another directory because it names data or results.
                let is_place = |it: Setting| [CHDIR.name, NO_UPLOAD.name].contains(&it.name);
                if !is_place(loser) || winner.name == PROJECT.name {
                    self.lose(loser, (winner, later), &mut overridden);
                }
            }
        }
        self.give_way_in_gpus(later);
        self.give_way_in_amounts(later);
        self.give_way_in_lists(later, &mut overridden);
        overridden
    }

    /// Removes the options about the files of the project if a later source does not send it.
    pub(crate) fn give_up_files(&mut self, later: &Self) -> Overridden {
        let mut overridden = Overridden::default();
        for winner in [CHDIR, NO_UPLOAD] {
            for loser in [DATA, DEPS, OUT, OUT_SHARED] {
                self.lose(loser, (winner, later), &mut overridden);
            }
        }
        overridden
    }

    /// Removes `loser` if the later source has `winner`.
    fn lose(&mut self, loser: Setting, (winner, later): (Setting, &Self), all: &mut Overridden) {
        if (winner.is_set)(later) && (loser.is_set)(self) {
            (loser.unset)(self);
            all.0.push((winner.name.into(), loser.name.into()));
        }
    }

    /// Several options can name the model and the memory of the GPUs.
    fn give_way_in_gpus(&mut self, later: &Self) {
        let specs = [&later.gpus, &later.shares.gpus_per_task, &later.shares.gpus_in_all];
        let any = |has: fn(&GpuSpec) -> bool| specs.into_iter().flatten().any(has);
        let has_model = later.gpu_model.is_some()
            || any(|spec| spec.model.is_some())
            || later.drops("gpu_model");
        let has_memory = later.gpu_mem.is_some()
            || any(|spec| spec.memory_bytes.is_some())
            || later.drops("gpu_mem");
        self.gpu_model.take_if(|_| has_model);
        self.gpu_mem.take_if(|_| has_memory);
        self.gpus.take_if(|_| later.shares.gpus_in_all.is_some());
        self.shares.gpus_per_task.take_if(|_| later.gpu_count() == 0);
        let own = [&mut self.gpus, &mut self.shares.gpus_per_task, &mut self.shares.gpus_in_all];
        for spec in own.into_iter().flatten() {
            spec.model.take_if(|_| has_model);
            spec.memory_bytes.take_if(|_| has_memory);
        }
    }

    /// Several options can name the memory, the CPUs and the number of processes.
    fn give_way_in_amounts(&mut self, later: &Self) {
        let (own, theirs) = (&mut self.shares, &later.shares);
        if later.mem.or(theirs.mem_per_cpu).or(theirs.mem_per_gpu).is_some() {
            (self.mem, own.mem_per_cpu, own.mem_per_gpu) = (None, None, None);
        }
        if later.cpus.or(theirs.cpus_per_gpu).is_some() {
            (self.cpus, own.cpus_per_gpu) = (None, None);
        }
        own.ntasks.take_if(|_| later.ntasks_per_node.is_some() || theirs.ntasks_in_all.is_some());
        // With --nodes, the number of all processes decides anyway.
        let has_nodes = self.nodes.or(later.nodes).is_some();
        self.ntasks_per_node.take_if(|_| theirs.ntasks.is_some() && !has_nodes);
    }

    /// A node is either wanted or excluded, and a path is data, a result or a shared path.
    fn give_way_in_lists(&mut self, later: &Self, overridden: &mut Overridden) {
        self.exclude.retain(|node| later.node.as_ref() != Some(node));
        self.node.take_if(|node| later.exclude.contains(node));
        let data = later.data.iter().map(|path| (DATA.name, path.as_path()));
        let out = later.out.iter().map(|path| (OUT.name, Path::new(path)));
        let shared = later.out_shared.iter().map(|path| (OUT_SHARED.name, Path::new(path)));
        let named: Vec<_> = data.chain(out).chain(shared).collect();
        let mut stays = |option: &str, path: &Path| {
            let Some((winner, _)) = named.iter().find(|(_, other)| is_same(path, other)) else {
                return true;
            };
            if *winner != option {
                let path = path.display();
                overridden.0.push((format!("{winner} {path}"), format!("{option} {path}")));
            }
            false
        };
        self.data.retain(|path| stays(DATA.name, path));
        self.out.retain(|path| stays(OUT.name, Path::new(path)));
        self.out_shared.retain(|path| stays(OUT_SHARED.name, Path::new(path)));
    }
}

/// Whether two paths differ at most in `./` and in slashes.
fn is_same(one: &Path, other: &Path) -> bool {
    one.strip_prefix(".").unwrap_or(one) == other.strip_prefix(".").unwrap_or(other)
}
