//! `--explain`: how a job is understood, and where it would run.

use super::data::Data;
use crate::api::client::Client;
use crate::api::{ExplainedNode, Submit, SubmitFiles};
use crate::cli::exit::{Exit, Failure};
use crate::cli::notice::Notice;
use crate::cli::output::Printer;
use crate::cli::show::quoted;
use crate::content::hash;

pub(super) async fn run(
    mut submit: Submit,
    data: &[Data],
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let data = data.to_vec();
    let read = tokio::task::spawn_blocking(move || {
        data.iter().map(Data::describe).collect::<Result<_, _>>()
    });
    let read = Notice::new(printer, false).during(|| "reading the data".into(), read).await;
    submit.data = read.map_err(std::io::Error::other)??;
    if !submit.data.is_empty() {
        // Data needs a project, whose files do not matter here.
        submit.files = Some(SubmitFiles { manifest: hash(b"").to_string(), folder: String::new() });
    }
    let explained = client.explain(&submit).await?;
    let words: Vec<_> = explained.command_line.words.iter().map(|word| quoted(word)).collect();
    printer.message(&format!("not submitted: gpuvine run {}", words.join(" ")));
    let starts = explained.nodes.iter().any(|node| node.chosen);
    if !starts {
        printer.message("the job could not start now");
    }
    let row = |ExplainedNode { name, chosen, gpus, why }: &ExplainedNode| {
        let gpus: Vec<_> = gpus.iter().map(u32::to_string).collect();
        vec![name.clone(), if *chosen { "yes" } else { "no" }.into(), gpus.join(","), why.clone()]
    };
    printer.value(&explained, |it| {
        printer.table(&["NODE", "CHOSEN", "GPU", "WHY"], it.nodes.iter().map(row).collect())
    })?;
    Ok(if starts { Exit::Done } else { Exit::Failed })
}
