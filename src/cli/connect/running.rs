//! The processes of `gpuvine connect` that run. Each locks a file, and describes itself in it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::path::PathBuf;

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::{Args, Connected};
use crate::api::Code;
use crate::api::client::Client;
use crate::api::services::ServiceView;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::cli::services;
use crate::clock::Wait;

/// What such a file contains.
#[derive(Serialize, Deserialize)]
pub(super) struct Running {
    #[serde(flatten)]
    pub(super) connected: Connected,
    /// The [`key`] of no arguments, which identifies the daemon. A process of 0.2 has none.
    #[serde(default)]
    pub(super) daemon: Option<String>,
    /// `OWNER/NAME`, unless the address is that of all models.
    #[serde(default)]
    pub(super) service: Option<String>,
    #[serde(default)]
    pub(super) options: Vec<String>,
    /// The [`target`] of its address. An address that needs a key has none.
    #[serde(default)]
    target: Option<String>,
}

/// The addresses that the user has open, by their [`target`].
pub(in crate::cli) struct Addresses(BTreeMap<String, String>);

impl Addresses {
    /// Leaves out the files that cannot be read, and those of processes that have ended.
    pub(in crate::cli) fn read() -> Self {
        let entries = folder().ok().and_then(|folder| fs::read_dir(folder).ok());
        let open = entries.into_iter().flatten().filter_map(|entry| {
            let file = File::open(entry.ok()?.path()).ok()?;
            let running: Running = serde_json::from_reader(io::BufReader::new(&file)).ok()?;
            let target = running.target?;
            is_in_use(&file).ok()?.then_some((target, running.connected.address))
        });
        Self(open.collect())
    }

    /// The address of a service, or with `None` the address of all models.
    pub(in crate::cli) fn find(
        &self,
        service: Option<&ServiceView>,
        client: &Client,
    ) -> Option<String> {
        self.0.get(&target(service, client).ok()?).cloned()
    }
}

/// Whether a `gpuvine connect` has locked the file. Only such a process takes an exclusive lock.
fn is_in_use(file: &File) -> io::Result<bool> {
    match file.try_lock_shared() {
        Ok(()) => file.unlock().map(|()| false),
        Err(fs::TryLockError::WouldBlock) => Ok(true),
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

/// Identifies the service to which an address leads, however the user has named it.
fn target(service: Option<&ServiceView>, client: &Client) -> io::Result<String> {
    key(service.map(|it| format!("{}/{}", it.owner_id, it.name)).as_slice(), client)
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
    let mut wait = Wait::short("the lock of `gpuvine connect`");
    loop {
        file.rewind()?;
        match file.try_lock() {
            Ok(()) => return file.set_len(0).map(|()| None),
            Err(fs::TryLockError::Error(error)) => return Err(error),
            // Another process is only testing the lock, so the content of the file is outdated.
            Err(fs::TryLockError::WouldBlock) if !is_in_use(file)? => {
                wait.pause().await;
            }
            Err(fs::TryLockError::WouldBlock) => match serde_json::from_reader(file) {
                Ok(running) => return Ok(Some(running)),
                // That process is just starting.
                Err(_) => wait.pause().await,
            },
        }
    }
}

/// Describes this process in the file that it has locked.
pub(super) fn describe(
    file: &mut File,
    args: &Args,
    service: Option<&ServiceView>,
    client: &Client,
    connected: &Connected,
) -> io::Result<()> {
    let target = args.listen.is_none().then_some(target(service, client)?);
    let (daemon, service) = (Some(key(&[], client)?), service.map(ServiceView::full_name));
    let running =
        Running { connected: connected.clone(), daemon, service, options: args.options(), target };
    file.write_all(&serde_json::to_vec(&running).map_err(io::Error::other)?)
}

/// Ends the process with these arguments. Without an address in them, it also ends the detached
/// processes that have the name at any address.
pub(super) async fn stop(args: &Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let mut ended = Vec::from_iter(end(&file(args, client)?).await?);
    if args.port.is_none() && args.listen.is_none() {
        let daemon = Some(key(&[], client)?);
        let is_named = |Running { service, .. }: &Running| {
            let short = service.as_ref().and_then(|full| full.rsplit('/').next());
            *service == args.name || short == args.name.as_deref()
        };
        for entry in fs::read_dir(folder()?)? {
            let Ok(file) = File::options().read(true).write(true).open(entry?.path()) else {
                continue;
            };
            let running = serde_json::from_reader::<_, Running>(&file);
            if running.is_ok_and(|it| it.daemon == daemon && is_named(&it) && it.connected.detached)
            {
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
