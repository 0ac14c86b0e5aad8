//! `gpuvine ls`

use serde_json::json;

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;
use crate::client::progress::size;
use crate::client::task_files::TaskFiles;
use crate::client::when;
use crate::model::folder::{Listed, ListedKind};
use crate::model::text::printable_bytes;

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  gpuvine ls llama runs\n\nPaths are relative to the directory in which the job has started. Its files are there while it runs, and for some days after its end."
)]
pub(crate) struct Args {
    /// The job: its name, number, or the start of its id
    #[arg(value_name = "JOB")]
    job: String,
    /// A directory of the job
    #[arg(default_value = "", hide_default_value = true)]
    path: String,
    /// Accepted for those who are used to ls: sizes and times are always shown
    #[arg(short, hide = true)]
    long: bool,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let find = async |client: &Client| client.find(&args.job).await;
    let (home, job) = client.until_answered(find).await?;
    let (files, start) = TaskFiles::with_path([client, &home], &job, &args.path);
    let (entries, is_cut) =
        files.list(start.join(&args.path).as_os_str().as_encoded_bytes()).await?;
    if is_cut {
        printer.message(&format!("only {} of the files are listed", entries.len()));
    }
    if printer.json {
        let entries: Vec<_> = entries.iter().map(as_json).collect();
        return printer.value(&entries, |_| String::new());
    }
    if entries.is_empty() {
        printer.message(match job.state.is_ended() {
            true => "the job created or changed no files",
            false => "there are no files",
        });
        return Ok(Exit::Done);
    }
    let row = |entry: &Listed| {
        let name = String::from_utf8_lossy(&entry.name).into_owned();
        let (size, name) = match entry.kind {
            ListedKind::Folder => (String::new(), name + "/"),
            ListedKind::File => (size(entry.size), name),
            ListedKind::Link | ListedKind::Other => (String::new(), name),
        };
        vec![size, when::local_text(entry.modified), name]
    };
    printer.line(&printer.table(&["SIZE", "CHANGED", "NAME"], entries.iter().map(row).collect()))
}

pub(super) fn as_json(entry: &Listed) -> serde_json::Value {
    let name = printable_bytes(&entry.name);
    let modified = format!("{:.3}", entry.modified);
    json!({ "name": name, "kind": entry.kind, "size": entry.size, "modified": modified })
}
