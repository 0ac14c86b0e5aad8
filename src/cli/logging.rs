//! Starts the log on standard error. The daemon always logs, and other commands only if
//! `GPUVINE_LOG` is set.

mod journal;
mod writer;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

use self::writer::{Flush, LogWriter};
use super::args::Color;
use super::stderr;

const VARIABLE: &str = "GPUVINE_LOG";

/// Starts the log of a command other than `gpuvine up`. No thread is started.
pub(super) fn start_for_command(name: &str, color: Color) {
    if let Some(filter) = chosen_filter() {
        install(filter, BoxMakeWriter::new(io::stderr), color);
        // The arguments may contain secrets.
        tracing::debug!(command = name, version = env!("CARGO_PKG_VERSION"), "starting");
    }
}

/// Starts the log of the daemon. `GPUVINE_LOG` overrides `-v`.
pub(super) fn start_for_daemon(verbose: u8, color: Color) -> io::Result<Flush> {
    let default = match verbose {
        0 => "gpuvine=info,warn",
        1 => "gpuvine=debug,info",
        _ => "gpuvine=trace,debug",
    };
    let filter = chosen_filter().unwrap_or_else(|| default.into());
    let (writer, flush) = LogWriter::start(rustix::stdio::stderr())?;
    install(filter, BoxMakeWriter::new(move || writer.clone()), color);

    // The default hook writes to standard error and could block.
    std::panic::set_hook(Box::new(|panic| {
        let trace = Backtrace::capture();
        match trace.status() {
            BacktraceStatus::Captured => tracing::error!("{panic}\n{trace}"),
            _ => tracing::error!("{panic}"),
        }
    }));
    Ok(flush)
}

/// The filter in `GPUVINE_LOG`. The user is told if the value is not a filter.
fn chosen_filter() -> Option<EnvFilter> {
    let value = std::env::var(VARIABLE).ok()?;
    match EnvFilter::builder().parse(&value) {
        Ok(filter) => Some(filter),
        Err(_) => {
            stderr::message(&format!(
                "ignored {VARIABLE}={value}: not a log filter; example: {VARIABLE}=gpuvine=debug"
            ));
            None
        }
    }
}

fn install(filter: EnvFilter, writer: BoxMakeWriter, color: Color) {
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        // Reporting a closed standard error on standard error would panic.
        .log_internal_errors(false)
        .with_ansi(color.on(&io::stderr()));

    // This fails if a test runs several daemons in one process.
    let _ = if journal::reads_stderr() {
        log.event_format(journal::Format).try_init()
    } else {
        log.try_init()
    };
}
