//! Copies all data of a service, as it was at one moment.

use std::path::Path;

use crate::api::client::Client;
use crate::api::{Code, JobView};
use crate::cli::exit::Failure;
use crate::client::pipeline::registry::Registry;
use crate::client::task_files::{LeftOut, TaskFiles};
use crate::content::Destination;
use crate::model::compat::reasons::Omission;
use crate::model::pipeline::SharedPath;
use crate::model::results::Wanted;
use crate::model::text::{printable, printable_bytes};

/// How often the node looks for a moment at which no file is being written.
const TRIES: usize = 3;

/// Refuses a directory that has other data at this path. The files of that data would stay, and
/// the backup would be a mixture of both.
pub(super) fn check_directory(
    to: &Path,
    shared: &SharedPath,
    job: &JobView,
    client: &Client,
) -> Result<(), Failure> {
    let path = to.join(&shared.path);
    let has_data = path.is_file() || path.read_dir().is_ok_and(|mut it| it.next().is_some());
    if !has_data {
        return Ok(());
    }
    let registry = Registry::of(&to.canonicalize()?, client);
    // The files of an ended service may join other files, as those of any job do.
    if registry.has_pulled(shared.id) || job.state.is_ended() && !registry.has_pulled_any() {
        return Ok(());
    }
    let (path, name) = (path.display(), &job.name);
    let told = format!(
        "{path} exists, and is not a backup from this run of {name}; give --to a new directory"
    );
    Err(Code::NotCopied.error(printable(&told)).into())
}

/// Gets a shared path of the service with this name. It also removes the files of an earlier backup
/// that the service has deleted since.
pub(super) async fn get(
    name: &str,
    files: &TaskFiles<'_>,
    wanted: Wanted,
    to: &Destination,
) -> Result<(bool, LeftOut), Failure> {
    // A backup also has the files that the service was given and has not changed.
    let wanted = Wanted { changed: false, ..wanted };
    let mut busy = String::new();
    for _ in 0..TRIES {
        let (has_some, left_out) = files.get(&wanted, to).await?;
        if let Some((path, _)) =
            left_out.iter().find(|(_, why)| Omission::parse(why) == Omission::BeingWritten)
        {
            busy = printable_bytes(path);
            continue;
        }
        if has_some {
            to.remove_all(&to.deleted(0, false, &left_out))?;
        }
        return Ok((has_some, left_out));
    }
    let told = format!(
        "no consistent backup: {name} is writing {busy}; pull while it sleeps or after `gpuvine \
         services stop {name}`, or use a tool such as pg_dump through `gpuvine connect {name}`"
    );
    Err(Code::NotCopied.error(told).into())
}
