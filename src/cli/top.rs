//! `gpuvine top`
//!
//! One loop owns the [`State`]. Keys and the updates of [`Feeds`] change it, and `view` draws it.
//! The loop never waits for the daemon, so keys work while a request hangs.

mod canvas;
mod cursor;
mod curves;
mod detail;
mod feeds;
mod gpus;
mod input;
mod jobs;
mod keys;
mod log;
mod overview;
mod rows;
mod screen;
mod selected;
mod state;
mod tables;
mod view;

use std::io::{self, IsTerminal as _};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_current_process_group, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use self::feeds::Feeds;
use self::input::Action;
use self::keys::Keys;
use self::screen::Screen;
use self::selected::Target;
use self::state::{Pane, State};
use super::args::Globals;
use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::client::progress::Notice;
use crate::clock;
use crate::model::time::{Duration, Instant};
use crate::signals::Signals;

/// Longest time between two pictures: they show durations.
const TICK: Duration = Duration::from_secs(1);

/// How long a picture waits for more updates. Limits the pictures of a job with much output.
const GATHER: Duration = Duration::from_millis(80);

/// How long a shell may take to restore the terminal after SIGTERM.
const SHELL_ENDS_WITHIN: Duration = Duration::from_secs(2);

/// Width of a picture that is not for a terminal, unless `COLUMNS` is set.
const PRINTED_WIDTH: u16 = 120;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  gpuvine top\n  gpuvine top free a100\n\nPress ? for the keys. Without a terminal, or with --json, prints one snapshot."
)]
pub(crate) struct Args {
    /// Show only GPUs and jobs that match all these words: a user, job, node, model or state
    #[arg(value_name = "WORD")]
    filter: Vec<String>,
}

pub(crate) async fn run(
    args: Args,
    globals: &Globals,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let waiting = || "waiting for the daemon's answer".into();
    let mut mesh = Notice::new(printer, false).during(waiting, client.mesh(None)).await?;
    let filter = args.filter.join(" ");
    if printer.json {
        rows::retain(&mut mesh, &filter);
        return printer.value(&mesh, |_| String::new());
    }
    // As in `kubectl top nodes`. The view has all of these.
    let is_kind = ["gpus", "jobs", "nodes", "pods"].contains(&filter.as_str());
    let mut state = State::new(mesh, if is_kind { String::new() } else { filter });
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if is_dumb || !io::stdin().is_terminal() || !io::stdout().is_terminal() {
        return print_once(state, client, printer).await;
    }
    let mut signals = Signals::new()?;
    let mut feeds = Feeds::new(client, &state.mesh);
    let exit = loop {
        let action = watch(&mut state, &mut feeds, &mut signals, printer.color).await?;
        feeds.pause();
        match action {
            Action::Quit(exit) => break exit,
            Action::Redraw => {}
            // Returns after `fg`.
            Action::Suspend => kill_current_process_group(Signal::TSTP).map_err(io::Error::from)?,
            Action::Shell(job) => {
                printer.message(&format!("shell in {job}; `exit` returns to top"));
                match shell(&job, globals, client, &mut signals).await {
                    Ok(Some(exit)) => break exit,
                    Ok(None) => {}
                    Err(failure) => {
                        let why = feeds::explain(client, &job.id, failure.error.message).await;
                        state.tell(Err(anyhow::anyhow!("no shell: {why}")));
                    }
                }
            }
        }
    };
    for (job, request) in &state.requests {
        let done = request.participle();
        printer.message(&format!("job {job} may not be {done} yet; check: gpuvine why {job}"));
    }
    Ok(exit)
}

/// Shows the mesh until the terminal is needed for something else. It is restored by then.
async fn watch(
    state: &mut State,
    feeds: &mut Feeds,
    signals: &mut Signals,
    has_color: bool,
) -> io::Result<Action> {
    let mut resized = signal(SignalKind::window_change())?;
    let mut continued = signal(SignalKind::from_raw(Signal::CONT.as_raw()))?;
    let (mut screen, mut keys) = (Screen::open(has_color)?, Keys::new()?);
    let mut draw_at = Instant::ZERO;
    loop {
        if draw_at <= clock::now() {
            screen.draw(|buffer| view::draw(buffer, state))?;
            feeds.follow(state.subjects());
            draw_at = clock::now() + TICK;
        }
        tokio::select! {
            biased;
            signal = signals.next() => return Ok(Action::Quit(Exit::after_signal(signal))),
            pressed = keys.next() => {
                // The terminal is gone.
                let Some(pressed) = pressed else { return Ok(Action::Quit(Exit::Failed)) };
                if let Some(action) = input::on_keys(state, &pressed) {
                    return Ok(action);
                }
                draw_at = Instant::ZERO;
            }
            _ = resized.recv() => {
                screen.forget();
                draw_at = Instant::ZERO;
            }
            // The user's shell has changed the terminal while this process was stopped.
            _ = continued.recv() => return Ok(Action::Redraw),
            () = clock::sleep_until(Some(draw_at)) => {}
            update = feeds.next() => {
                state.on_update(update);
                draw_at = draw_at.min(clock::now() + GATHER);
            }
        }
    }
}

/// Runs `gpuvine shell` as a process of its own: its thread that reads keys cannot be stopped, and
/// would take the next key from `top`. Returns an exit code if a signal ends `top` meanwhile.
async fn shell(
    job: &Target,
    globals: &Globals,
    client: &Client,
    signals: &mut Signals,
) -> Result<Option<Exit>, Failure> {
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    command.arg("--socket").arg(client.socket()).arg("--dir").arg(globals.paths()?.dir);
    let child = command.args(["shell", "--", &job.id]).stderr(Stdio::piped()).spawn()?;
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed()));
    let mut ended = std::pin::pin!(child.wait_with_output());
    let output = loop {
        tokio::select! {
            biased;
            // Ctrl-C is meant for the shell, which gets it from the terminal.
            signal = signals.next() => if Exit::after_signal(signal) != Exit::Interrupted {
                let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
                let _ = timeout(SHELL_ENDS_WITHIN, ended).await;
                return Ok(Some(Exit::after_signal(signal)));
            },
            output = &mut ended => break output?,
        }
    };
    let told = String::from_utf8_lossy(&output.stderr);
    match told.lines().rev().find_map(|line| line.strip_prefix("gpuvine: ")) {
        Some(why) if !output.status.success() => Err(Failure::usage(why)),
        _ => Ok(None),
    }
}

/// Prints all GPUs and the queue as plain text.
async fn print_once(mut state: State, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let queue = client.mesh_jobs(&state.query(Pane::Queue, state::LISTED_MAX)).await?;
    state.on_update(state::Update::Jobs(Pane::Queue, Ok(queue)));
    let width = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse::<u16>().ok());
    let buffer = view::whole(&mut state, width.unwrap_or(PRINTED_WIDTH).clamp(40, 500));
    printer.line(&canvas::plain_text(&buffer))
}
