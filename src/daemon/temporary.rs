//! The life of a temporary node: its settings, when it ends, and how it leaves.
//!
//! It always leaves in the same way. It takes no new tasks, interrupts those that run, and waits
//! until their homes have their output and their files.

mod allocation;

use anyhow::{Result, bail};
use tokio::time::{sleep, timeout};

use super::executor::departure::{Departure, LEAVES, SIGNAL_SPREADS};
use super::executor::launch::Launcher;
use super::shutdown;
use super::streams::Streams;
use super::watch::usage_copies;
use crate::clock::Wait;
use crate::config::Config;
use crate::config::systemd::ShutdownTimes;
use crate::core::node::Input;
use crate::model::compat::sentences::Drain;
use crate::model::temporary::{Stay, TemporaryRole};
use crate::model::time::{Duration, Instant, WallTime};
use crate::signals::Signals;
use crate::{clock, spawn};

const SIGINT: u8 = 2;

const LOOK_EVERY: Duration = Duration::from_millis(100);

/// How long a transfer may go on after the deadline. Whoever stops the node can end it sooner.
const SENT_WITHIN: Duration = Duration::from_mins(30);

/// The variables of the daemon that tasks get, because images set them for their programs.
const INHERITED: [&str; 2] = ["PATH", "LD_LIBRARY_PATH"];

/// The options `--stay` and `--idle`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lifetime {
    pub(crate) stay: Option<Duration>,
    pub(crate) idle: Option<Duration>,
}

/// When a temporary node leaves by itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    leaves_at: Option<(Instant, WallTime)>,
    idle: Option<Duration>,
}

/// Adapts the settings to a node with this role. `None` for a node that is not temporary.
///
/// # Errors
/// If the options do not suit the node.
pub(super) async fn prepare(
    config: &mut Config,
    role: Option<&TemporaryRole>,
    lifetime: Lifetime,
) -> Result<Option<Schedule>> {
    let Some(role) = role else {
        if lifetime != Lifetime::default() {
            bail!(
                "--stay and --idle are only for temporary nodes, because jobs may depend on this \
                 one: join with a ticket from `gpuvine invite --temporary` and a new --dir"
            );
        }
        return Ok(None);
    };

    // The role overrides the setting, which an image may share with the servers.
    config.always_on = Some(false);
    if let Some(user) = &role.user {
        config.allow_users = Some(vec![user.clone()]);
    }
    // Several allocations may share one machine, and nobody has to find this node again.
    config.listen_on_any_port();
    for name in INHERITED {
        if let Ok(value) = std::env::var(name) {
            config.task_env.entry(name.to_owned()).or_insert(value);
        }
    }

    let saving = ShutdownTimes::wanted(&config.extra()?).total;
    let allocated = spawn::blocking(allocation::time_left).await?;
    // Slurm may kill all processes soon after the end, so the tasks save their work before.
    let allocated = allocated.map(|left| left - saving.min(left / 4));
    let stay = lifetime.stay.into_iter().chain(allocated).min();
    let wall = |stay: Duration| {
        WallTime(clock::wall().0.saturating_add(stay.as_millis().try_into().unwrap_or(u64::MAX)))
    };
    let leaves_at = stay.map(|stay| (clock::now() + stay, wall(stay)));
    Ok(Some(Schedule { leaves_at, idle: lifetime.idle }))
}

impl Schedule {
    /// What the node's first report says.
    pub(super) fn stay(self) -> Stay {
        Stay { ends_at: self.leaves_at.map(|(_, wall)| wall), alive_at: clock::wall() }
    }
}

/// Waits until a temporary node has to leave. Never returns for another node.
pub(super) async fn until_over(launcher: &Launcher, schedule: Option<Schedule>) {
    let (Some(departure), Some(schedule)) = (&launcher.departure, schedule) else {
        return std::future::pending().await;
    };
    tokio::select! {
        () = departure.until_begun() => {}
        () = clock::sleep_until(schedule.leaves_at.map(|(at, _)| at)) => {
            tracing::info!("the time of this node is over");
        }
        () = until_idle(launcher, schedule.idle) => tracing::info!("this node has been idle"),
    }
}

/// Waits until no task has started, run or waited for its home for so long.
async fn until_idle(launcher: &Launcher, time: Option<Duration>) {
    let Some(time) = time else { return std::future::pending().await };
    let mut busy_at = clock::now();
    let mut wait = Wait::new("this temporary node to be idle", LOOK_EVERY);
    loop {
        if !launcher.table.is_empty() || launcher.is_sending_files() {
            busy_at = clock::now();
        } else if clock::now().since(busy_at) >= time {
            return;
        }
        wait.pause().await;
    }
}

/// Interrupts all tasks, and waits until their homes have them, the deadline has passed, or the
/// operator presses Ctrl-C. A further SIGTERM changes nothing, because Slurm sends several.
pub(super) async fn drain(streams: &Streams, departure: &Departure, signals: &mut Signals) {
    let launcher = &streams.executor.launcher;
    let began = clock::now();
    let times = ShutdownTimes::wanted(&launcher.extra);
    launcher.inbox.input(Input::Drain(Some(Drain::Stopping.text()))).await;
    tracing::info!("tasks have {} s to save", times.grace.as_secs());
    sleep(SIGNAL_SPREADS).await;

    let deadline = async {
        clock::sleep_until(Some(began + times.total)).await;
        // The steps of one transfer have streams of their own.
        let mut was_sending = true;
        let mut wait = Wait::new("the files of this temporary node to be sent", LOOK_EVERY * 10);
        while std::mem::replace(&mut was_sending, launcher.is_sending_files()) || was_sending {
            wait.pause().await;
        }
    };
    let interrupt = async { while signals.next().await != SIGINT {} };
    tokio::select! {
        () = interrupt => tracing::warn!("interrupted: some homes may lack their results"),
        () = shutdown::end_tasks(launcher, LEAVES, began + times.grace) => {}
        _ = timeout(times.total + SENT_WITHIN, deadline) => {
            let tasks = launcher.table.all().len();
            tracing::warn!(tasks, "the time to leave is over, and some homes lack their results");
        }
    }
    usage_copies::give_rest(streams).await;
    departure.end();
}
