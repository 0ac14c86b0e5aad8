//! Finds the data that the versions of a user's service have on nodes.

use super::Error;
use super::start_files::PresentVersion;
use crate::api::client::Client;
use crate::api::disk::DiskKind;
use crate::model::text::printable;

/// The version of the user's service that has data on a node.
pub(super) async fn present_version(
    name: &str,
    client: &Client,
) -> Result<Option<PresentVersion>, Error> {
    let mut versions = client.until_answered(async |it| it.services(true).await).await?;
    versions.retain(|it| it.own && it.name == name && it.proven && it.state != "stopping");
    let Some(version) = versions.iter().max_by_key(|it| it.current) else { return Ok(None) };
    let found = client.until_answered(async |it| it.find(&version.job).await).await;
    let (_, job) = found.map_err(|error| {
        let how = format!(
            "the current version of {name} may have data; to start without it, add --fresh"
        );
        Error::from(error).hint(how)
    })?;
    let pipeline = job.details.pipeline.filter(|_| !job.state.is_ended());
    Ok(pipeline.map(|it| PresentVersion { name: name.into(), root: it.root, shared: it.shared }))
}

/// Says where a stopped service of the user's other machine has data that no machine has got yet.
/// `service` is its name, or the id of one of its versions.
pub(crate) async fn left_data(service: &str, client: &Client) -> Option<String> {
    let (home, job) = client.find_now(service, &mut false).await.ok()?;
    if !home.is_of_other_home() || job.details.service.is_none() || !job.state.is_ended() {
        return None;
    }
    let pipeline = job.details.pipeline?;
    for shared in pipeline.shared {
        let items = client.items_of(&shared.id.to_string(), Some(&shared.node.to_string())).await;
        if items.iter().any(|(_, item)| item.is_yours && item.kind == DiskKind::Undelivered) {
            return Some(printable(&format!(
                "{} on {} has the data of {}, and goes to the machine that started the service; \
                 to get it here: gpuvine pull {}",
                shared.path, shared.node_name, job.name, job.id
            )));
        }
    }
    None
}
