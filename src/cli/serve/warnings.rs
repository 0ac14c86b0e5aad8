//! What `gpuvine serve` tells its user before and after the start of a service.

use std::ffi::OsString;

use crate::api::client::Client;
use crate::api::services::ServiceView;
use crate::api::{Code, NodeView, messages};
use crate::cli::exit::Failure;
use crate::cli::output::Printer;
use crate::cli::services;
use crate::client::job::JobOptions;
use crate::model::service::{ALL, ServiceSpec};
use crate::model::text::printable;

/// Says what is probably a mistake. Fails if a node would ignore an option.
pub(super) async fn warn(
    spec: &ServiceSpec,
    job: &JobOptions,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    let names_port = |word: &OsString| {
        let is_script =
            std::fs::metadata(word).is_ok_and(|file| file.is_file() && file.len() < 1 << 20);
        let script = is_script.then(|| std::fs::read_to_string(word).ok()).flatten();
        let text = script.unwrap_or_else(|| word.to_string_lossy().into_owned());
        text.contains("{port}") && !text.contains('\n') || text.contains("PORT")
    };
    let has_placeholder = |set: &OsString| set.to_string_lossy().contains("{port}");
    if spec.port.is_none()
        && !job.command.iter().any(names_port)
        && !job.env.iter().any(has_placeholder)
    {
        printer.message("without --port, the command has to listen on the port in $PORT");
    }
    let gpus = client.gpus().await.unwrap_or_default().into_iter();
    let mut gpus = gpus.filter(|gpu| job.node.as_ref().is_none_or(|name| *name == gpu.node_name));
    if let Some(gpu) = gpus.find(|gpu| gpu.unified_memory && job.gpu_count() > 0) {
        printer.message(&format!(
            "{} shares its memory with its GPU, and ends a replica that takes all of it; for vLLM, \
             add --gpu-memory-utilization 0.7",
            printable(&gpu.node_name)
        ));
    }
    let before = client.services(false).await.unwrap_or_default().into_iter();
    let before =
        before.filter(|service| service.own && service.current && service.name == spec.name);
    for name in before.flat_map(|service| service.allow) {
        if !spec.allow.iter().any(|kept| *kept == name || kept == ALL) {
            printer.message(&format!("unlike the current version, this one has no --allow {name}"));
        }
    }
    let nodes = client.members().await?;
    let is_user = |name: &String| nodes.iter().any(|node| node.user.as_ref() == Some(name));
    for name in
        spec.allow.iter().filter(|name| *name != ALL && !name.starts_with('@') && !is_user(name))
    {
        printer.message(&format!(
            "--allow {name}: no machine was invited with --user {name}; a group is @{name}"
        ));
    }
    check_versions(spec, job, &nodes, printer)
}

fn check_versions(
    spec: &ServiceSpec,
    job: &JobOptions,
    nodes: &[NodeView],
    printer: &Printer,
) -> Result<(), Failure> {
    let job = JobOptions { detach: true, ..job.clone() };
    let Some(earlier) = job.node_of_0_2(nodes) else { return Ok(()) };
    let earlier = printable(&format!("{} has gpuvine {}", earlier.name, earlier.version));
    if spec.names_offer() {
        let told = format!("{earlier}, which ignores --paths and --model");
        return Err(Code::OldDaemon.error(told).hint("run `gpuvine upgrade`").into());
    }
    let has_keys = services::keys().is_ok_and(|keys| !keys.names().is_empty());
    if (has_keys || !spec.allow.is_empty()) && spec.paths.is_empty() {
        printer.message(&format!(
            "{earlier}: on such a node, callers may use every path, also one that deletes a model"
        ));
    }
    Ok(())
}

/// Says what the node of the first replica has found out about the server.
pub(super) fn tell_what_was_found(
    spec: &ServiceSpec,
    service: &ServiceView,
    quiet: bool,
    printer: &Printer,
) {
    if service.exposed {
        printer.message(messages::SERVICE_IS_EXPOSED);
    }
    if service.needs_key && service.models.is_empty() {
        printer.message(messages::SERVICE_HIDES_MODELS);
    }
    if !service.serves_models || spec.allow.is_empty() {
        return;
    }
    if spec.offers_all_paths() {
        printer.message("with --paths /, callers may also delete or replace the server's models");
    } else if spec.paths.is_empty() && !quiet {
        printer.message("others may use only the paths for inference; --paths offers other ones");
    }
}
