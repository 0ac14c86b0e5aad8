//! The processes of `gpuvine connect` that run. Each locks a file, and describes itself in it.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::{Args, Connected};
use crate::api::Code;
use crate::api::client::Client;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::cli::services;
use crate::client::progress::TRY_AGAIN;

/// What such a file contains.
#[derive(Serialize, Deserialize)]
pub(super) struct Running {
    #[serde(flatten)]
    pub(super) connected: Connected,
    /// The [`key`] of its name alone, without a port.
    #[serde(default)]
    service: String,
    #[serde(default)]
    pub(super) options: Vec<String>,
}

fn folder() -> Result<PathBuf, Failure> {
    Ok(services::keys()?.0.with_file_name("connections"))
}

/// Identifies arguments. A home directory may be shared by several machines.
fn key(words: &[String], client: &Client) -> io::Result<String> {
    let what = format!("{:?} {:?} {words:?}", hostname::get()?, client.socket());
    Ok(blake3::hash(what.as_bytes()).to_hex()[..16].to_owned())
}

/// The file of the process for these arguments.
pub(super) fn file(args: &Args, client: &Client) -> Result<File, Failure> {
    let folder = folder()?;
    fs::create_dir_all(&folder)?;
    let path = folder.join(key(&args.words(), client)?);
    Ok(File::options().create(true).truncate(false).read(true).write(true).open(path)?)
}

/// Locks and empties the file of a connection, or returns the process that has it.
pub(super) async fn lock(mut file: &File) -> io::Result<Option<Running>> {
    loop {
        file.rewind()?;
        match file.try_lock() {
            Ok(()) => return file.set_len(0).map(|()| None),
            Err(fs::TryLockError::Error(error)) => return Err(error),
            Err(fs::TryLockError::WouldBlock) => match serde_json::from_reader(file) {
                Ok(running) => return Ok(Some(running)),
                // That process is just starting.
                Err(_) => tokio::time::sleep(TRY_AGAIN).await,
            },
        }
    }
}

/// Describes this process in the file that it has locked.
pub(super) fn describe(
    file: &mut File,
    args: &Args,
    client: &Client,
    connected: &Connected,
) -> io::Result<()> {
    let service = key(args.name.as_slice(), client)?;
    let running = Running { connected: connected.clone(), service, options: args.options() };
    file.write_all(&serde_json::to_vec(&running).map_err(io::Error::other)?)
}

/// Ends the process with these arguments. Without an address in them, it also ends the detached
/// processes that have the name at any address.
pub(super) async fn stop(args: &Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let mut ended = Vec::from_iter(end(&file(args, client)?).await?);
    if args.port.is_none() && args.listen.is_none() {
        let service = key(args.name.as_slice(), client)?;
        for entry in fs::read_dir(folder()?)? {
            let Ok(file) = File::options().read(true).write(true).open(entry?.path()) else {
                continue;
            };
            let running = serde_json::from_reader::<_, Running>(&file);
            if running.is_ok_and(|it| it.service == service && it.connected.detached) {
                ended.extend(end(&file).await?);
            }
        }
    }
    let none = || Code::NotRunning.error("no `gpuvine connect` runs with these arguments");
    printer.value(ended.first().ok_or_else(none)?, |_| {
        ended.iter().map(|it| format!("{} is closed", it.address)).collect::<Vec<_>>().join("\n")
    })
}

/// Ends the process that has locked a file, if there is one.
async fn end(file: &File) -> io::Result<Option<Connected>> {
    let Some(Running { connected, .. }) = lock(file).await? else { return Ok(None) };
    if let Some(pid) = i32::try_from(connected.pid).ok().and_then(Pid::from_raw) {
        kill_process(pid, Signal::KILL)?;
        file.lock()?;
    }
    Ok(Some(connected))
}
