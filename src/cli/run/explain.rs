//! `--explain`: how a job is understood, and where it would run.

use crate::api::ExplainedNode;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Printer;
use crate::client::inference;
use crate::client::submit::Explanation;
use crate::model::shell_command::ShellCommand;

pub(in crate::cli) fn print(explanation: &Explanation, printer: &Printer) -> Result<Exit, Failure> {
    let Explanation { explained, decision, variables } = explanation;
    let verb = if explained.command_line.details.service.is_some() { "serve" } else { "run" };
    let command = ShellCommand::new("gpuvine").arg(verb).args(&explained.command_line.words);
    printer.message(&format!("not submitted: {command}"));
    if !printer.json {
        let lines = inference::table(decision.iter().chain(variables));
        lines.iter().for_each(|line| printer.message(line));
    }
    let starts = explained.nodes.iter().any(|node| node.chosen);
    if !starts {
        printer.message("the job could not start now");
    }
    let row = |ExplainedNode { name, chosen, gpus, why }: &ExplainedNode| {
        let gpus: Vec<_> = gpus.iter().map(u32::to_string).collect();
        vec![name.clone(), if *chosen { "yes" } else { "no" }.into(), gpus.join(","), why.clone()]
    };
    printer.value(explanation, |_| {
        printer.table(&["NODE", "CHOSEN", "GPU", "WHY"], explained.nodes.iter().map(row).collect())
    })?;
    Ok(if starts { Exit::Done } else { Exit::Failed })
}
