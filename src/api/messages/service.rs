//! Text about services.

use super::{count, exit_status, list, present_reason, queue_notes};
use crate::api::{ApiError, Code};
use crate::core::node::snapshot::{JobReason, JobSnapshot};
use crate::core::service::Version;
use crate::model::exit_status::ExitStatus;
use crate::model::service::{Cause, Service, ServiceState};
use crate::model::time::Duration;

const IDLE: &str = "the next request starts it";

pub(crate) const SERVICE_IS_EXPOSED: &str = "the program listens on all addresses, so the network \
    can call it whatever --allow says: let it listen on 127.0.0.1";

pub(crate) const SERVICE_HIDES_MODELS: &str = "no model is listed, because /v1/models needs a key; \
    if the server has models, name them with --model";

fn exposure(service: &Service) -> Option<String> {
    service.server.as_ref().filter(|server| server.is_exposed).map(|_| SERVICE_IS_EXPOSED.into())
}

pub(crate) fn service_denied(owner: &str, name: &str) -> ApiError {
    Code::NotAllowed
        .error(format!("you may not call {name}: ask {owner} to add you to its --allow"))
        .hint("a name counts only on machines that were invited with --user")
}

fn port(service: &Service) -> String {
    service.spec.port.map_or_else(|| "$PORT".into(), |port| format!("--port {port}"))
}

/// For example `replica 4 has ended: exit code 1 (3 failures in a row)`.
pub(crate) fn service_failure(service: &Service) -> Option<String> {
    let failure = service.failure.as_ref()?;
    let how = match &failure.cause {
        Cause::Ended(ExitStatus::Code(127)) => "has ended: exit code 127, command not found".into(),
        Cause::Ended(status) => format!("has ended: {}", exit_status(*status)),
        Cause::NotReady => {
            let limit = humantime::format_duration(Duration::from_secs(service.spec.start_secs));
            let port = port(service);
            let path =
                service.spec.ready.as_ref().map(|path| format!(" at {path}")).unwrap_or_default();
            let or = if service.is_proven() { ", or has stopped answering" } else { "" };
            format!("was not ready on {port}{path} within its --start-timeout of {limit}{or}")
        }
        Cause::NotStarted(why) => {
            format!("could not start: {}", why.as_deref().unwrap_or("no node fits it"))
        }
    };
    let row = (failure.count > 1).then(|| format!(" ({} failures in a row)", failure.count));
    Some(format!("replica {} {how}{}", failure.index, row.unwrap_or_default()))
}

/// What a version does, for those who may call it.
pub(crate) fn service_state(version: &Version, is_heard: bool) -> String {
    let listing = &version.listing;
    let state = match listing.state {
        _ if !is_heard => Some(
            "its home does not answer; if one of two servers is off, see `gpuvine lost`".into(),
        ),
        _ if listing.reason.is_some() => listing.reason.clone(),
        ServiceState::Idle => Some(IDLE.into()),
        ServiceState::Starting if !listing.nodes.is_empty() => Some(format!(
            "it runs on {}, and does not answer on {} yet",
            list(&listing.nodes),
            port(&listing.service)
        )),
        _ => None,
    };
    let other_port = listing.other_port.map(|port| {
        format!("it listens on port {port}: if that is its server, add `--port {port}` to `serve`")
    });
    let service = &listing.service;
    let hides_models = service
        .server
        .as_ref()
        .is_some_and(|server| server.serves_models && server.needs_key && server.models.is_empty());
    let models = hides_models.then(|| SERVICE_HIDES_MODELS.into());
    let notes = [state, other_port, service_failure(service), exposure(service), models];
    notes.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// The reason of a job that is a version of a service.
pub(super) fn of_job(job: &JobSnapshot) -> Option<String> {
    let service = job.details().service.as_ref()?;
    let state = match (job.array.as_ref()?.running, &job.reason) {
        (_, Some(JobReason::Ended(_) | JobReason::CancelledEarly)) => {
            "a service that was stopped or replaced".into()
        }
        (0, None) if service.failure.is_some() => "a service that pauses".into(),
        (0, None) => format!("an idle service: {IDLE}"),
        (running, None) => format!("a service with {}", count(running, "replica")),
        (_, Some(_)) => present_reason(job)?,
    };
    Some(
        [state]
            .into_iter()
            .chain(queue_notes(job))
            .chain(service_failure(service))
            .chain(exposure(service).filter(|_| !job.state.is_ended()))
            .collect::<Vec<_>>()
            .join("; "),
    )
}
