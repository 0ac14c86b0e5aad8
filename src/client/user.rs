//! Who the user of this process is.

use crate::api::JobView;
use crate::api::client::{Client, ClientError, keep_one_of_each};

/// The name of the user's account on this machine.
pub(crate) fn account() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::getuid()).ok().flatten();
    user.map(|user| user.name).unwrap_or_default()
}

/// The owner of the user's jobs. The membership of this machine may give them another name than
/// the account has.
pub(crate) async fn owner(client: &Client) -> Result<String, ClientError> {
    let me = client.nodes().await?.into_iter().find(|node| node.me);
    Ok(me.and_then(|node| node.user).unwrap_or_else(account))
}

/// The user's jobs, and why some may be missing. An account with the same name on
/// another machine is another user.
pub(crate) async fn jobs(client: &Client) -> Result<(Vec<JobView>, Vec<String>), ClientError> {
    let (mut jobs, missing) = client.jobs_elsewhere().await?;
    jobs.extend(client.own_jobs().await?);
    keep_one_of_each(&mut jobs, |job| job);

    let owner = owner(client).await?;
    jobs.retain(|job| job.owner == owner);
    Ok((jobs, missing))
}
