//! `--explain`: how a job is understood, and where it would run.

use crate::api::client::Client;
use crate::api::{ExplainedNode, Submit};
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::cli::show::quoted;

pub(super) async fn run(
    submit: &Submit,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let explained = client.explain(submit).await?;
    let words: Vec<_> = explained.command_line.words.iter().map(|word| quoted(word)).collect();
    printer.message(&format!("not submitted: gpuvine run {}", words.join(" ")));
    let row = |ExplainedNode { name, chosen, gpus, why }: &ExplainedNode| {
        let gpus: Vec<_> = gpus.iter().map(u32::to_string).collect();
        vec![name.clone(), if *chosen { "yes" } else { "no" }.into(), gpus.join(","), why.clone()]
    };
    printer.value(&explained, |it| {
        printer.table(&["NODE", "CHOSEN", "GPUS", "WHY"], it.nodes.iter().map(row).collect())
    })
}
