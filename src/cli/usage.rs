//! `gpuvine usage`

use super::exit::{Exit, Failure};
use super::output::Printer;
use crate::api::client::Client;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

pub(crate) async fn run(_: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    printer.value(&client.mesh(None).await?, |mesh| format!("{} nodes", mesh.nodes.len()))
}
