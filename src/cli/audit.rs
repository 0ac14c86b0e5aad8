//! `gpuvine audit`

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::admin::{ActScope, ActView};
use crate::api::client::Client;
use crate::client::when;
use crate::model::time::WallTime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine audit\n  gpuvine audit --since yesterday --json")]
pub(crate) struct Args {
    /// Only actions that happened, or reached this node, after this time: 2h (ago), yesterday,
    /// 2026-12-01
    #[arg(long, value_parser = when::past, value_name = "WHEN")]
    since: Option<WallTime>,
}

pub(crate) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let acts = client.audit(args.since.unwrap_or_default()).await?;
    printer.value(&acts, |acts| match acts.len() {
        0 => "no acts".into(),
        _ => {
            let header = ["TIME", "BY", "ACTION", "SUBJECT", "DETAILS"];
            printer.table(&header, acts.iter().map(row).collect())
        }
    })
}

fn row(act: &ActView) -> Vec<String> {
    let scope = match act.scope {
        ActScope::Local => "(recorded only here) ",
        ActScope::Mesh => "",
        ActScope::Void => "(void) ",
    };
    vec![
        act.at.parse::<WallTime>().map(|at| at.to_string()).unwrap_or_default(),
        format!("{}@{}", act.account, act.node_name),
        act.action.clone(),
        act.subject.clone(),
        format!("{scope}{}", act.details),
    ]
}
