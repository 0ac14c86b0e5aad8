//! `gpuvine services`

use std::io::ErrorKind;

use futures::future::join_all;
use serde_json::json;
use tokio::time::timeout;

use super::exit::{Exit, Failure};
use super::output::{Narrow, Printer};
use super::secret;
use crate::api::attach::Frame;
use crate::api::client::{Client, OutputReader, Wanted};
use crate::api::services::{ServiceView, choose};
use crate::api::{Code, JobView, NodeStatus, NodeView, messages};
use crate::client::job::JobOptions;
use crate::client::progress::Notice;
use crate::client::service_data::left_data;
use crate::client::user;
use crate::clock::Wait;
use crate::model::results::DeliveryState;
use crate::model::shell_command::ShellCommand;
use crate::model::stream::Latest;
use crate::model::text::{printable, shorten};
use crate::model::time::Duration;
use crate::proxy::keys::{Keys, Scope};
use crate::proxy::owners::Owners;

/// The lines of each output that are shown of a failed replica, and how long they are awaited.
const LAST_LINES: u64 = 10;
const READ_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  gpuvine services\n  gpuvine services stop chat\n\n\
    This command manages the services that `gpuvine serve` has started. `gpuvine service` is \
    unrelated: it installs the daemon as a system service.")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// End a service with all its replicas and connections
    #[command(after_help = "Example:\n  gpuvine services stop chat")]
    Stop {
        /// Your service; OWNER/NAME for admins
        name: String,
    },
    /// Choose whose model or service a name refers to
    #[command(after_help = "Example:\n  gpuvine services choose llama ada")]
    Choose {
        /// The name, as you call it
        name: String,
        /// The user who gets your requests
        owner: String,
    },
    /// List your keys for `gpuvine connect --listen` on this machine
    #[command(after_help = "Example:\n  gpuvine services keys")]
    Keys,
    /// Create a key for `gpuvine connect --listen`; it is printed only once
    #[command(after_help = "Example:\n  gpuvine services add-key robot --service ada/chat")]
    AddKey {
        /// A name for the key, such as the person or program that uses it
        name: String,
        /// A service that the key gives access to; can be repeated [default: all of your own]
        #[arg(long, value_delimiter = ',', value_name = "[OWNER/]NAME")]
        service: Vec<String>,
    },
    /// Revoke a key, and end its connections
    #[command(after_help = "Example:\n  gpuvine services revoke-key robot")]
    RevokeKey {
        /// The name of the key
        name: String,
    },
}

pub(super) fn keys() -> Result<Keys, Failure> {
    let secrets = secret::folder().ok_or_else(|| Failure::usage("no place for keys: set HOME"))?;
    Ok(Keys(secrets.with_file_name("keys")))
}

/// Whose services the user's names have meant. A home directory may be shared by several meshes.
pub(super) async fn owners(client: &Client) -> Result<Owners, Failure> {
    let node = client.until_answered(async |client| client.status().await).await?.node;
    Ok(Owners::new(secret::folder().map(|secrets| secrets.with_file_name("owners").join(node))))
}

/// The services that the user means by these names, and is about to call.
pub(super) async fn find(
    names: &[String],
    client: &Client,
    printer: &Printer,
) -> Result<Vec<ServiceView>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let (all, owners) = (all(client, printer).await?, owners(client).await?);
    let mut found = Vec::new();
    for name in names {
        let find = |all: &[ServiceView]| choose(all, name, |it| it.is_named(name)).cloned();
        let service = owners.resolve(name, &all, find)?;
        owners.note_use(name, &service);
        found.push(service);
    }
    Ok(found)
}

async fn choose_owner(
    name: &str,
    owner: &str,
    client: &Client,
    printer: &Printer,
) -> Result<Exit, Failure> {
    let all = all(client, printer).await?;
    let Some(service) = all.iter().find(|service| service.owner == owner) else {
        let told = format!("{} has no service", printable(owner));
        return Err(Code::NoSuchService.error(told).hint("see `gpuvine services`").into());
    };
    let has_name = |it: &ServiceView| it.is_named(name) || it.has_model(name);
    if !all.iter().any(|it| it.owner == owner && has_name(it)) {
        printer.message(&format!(
            "{owner} does not serve that name at present: see `gpuvine services`"
        ));
    }
    if !service.own && all.iter().any(|it| it.own && it.current && has_name(it)) {
        let told = format!("`{}` means your own service while that exists", printable(name));
        return Err(Failure::usage(told).hint(format!("write {owner}/SERVICE for the other one")));
    }
    let chosen = owners(client).await?.choose(name, &service.owner_id);
    chosen.map_err(|error| Failure::usage(format!("cannot remember your choice: {error}")))?;
    if all.iter().any(|it| it.name == name) {
        let connect = ShellCommand::new("gpuvine connect").arg(name);
        printer.message(&format!("a running `{connect}` keeps its service until you restart it"));
    }
    printer.value(&json!({ "name": name, "owner": owner }), |_| {
        format!("your requests for {} go to {owner}", printable(name))
    })
}

pub(super) async fn run(args: Args, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let failed = |name: &str, error: std::io::Error| {
        Failure::usage(match error.kind() {
            ErrorKind::AlreadyExists => {
                format!("the key {name} exists: revoke it, or choose another name")
            }
            ErrorKind::NotFound => format!("there is no key {name}: see `gpuvine services keys`"),
            _ => format!("key {name}: {error}"),
        })
    };
    match args.action {
        None => list(client, printer).await,
        Some(Action::Stop { name }) => stop(&name, client, printer).await,
        Some(Action::Choose { name, owner }) => choose_owner(&name, &owner, client, printer).await,
        Some(Action::Keys) => printer.value(&keys()?.names(), |names| names.join("\n")),
        Some(Action::AddKey { name, service }) => {
            let scope = Scope::of(&find(&service, client, printer).await?);
            let key = keys()?.add(&name, &scope).map_err(|error| failed(&name, error))?;
            printer.value(&json!({ "name": name, "key": key }), |_| key)
        }
        Some(Action::RevokeKey { name }) => {
            keys()?.revoke(&name).map_err(|error| failed(&name, error))?;
            printer.value(&json!({ "revoked": name }), |_| format!("{name} is revoked"))
        }
    }
}

pub(super) async fn all(client: &Client, printer: &Printer) -> Result<Vec<ServiceView>, Failure> {
    Ok(known(client, printer).await?.unwrap_or_default())
}

/// The services. `None`, after a message, if this node knows none because no server answers.
async fn known(client: &Client, printer: &Printer) -> Result<Option<Vec<ServiceView>>, Failure> {
    let waits = || "waiting for a node that does not answer".into();
    let all = Notice::new(printer, false).during(waits, client.services(true)).await?;

    // A daemon that has started since its servers went away has never heard of their services.
    if all.is_empty()
        && let Some(servers) = silent_servers(client).await?
    {
        printer.message(&format!("no server answers, so the services are unknown: {servers}"));
        return Ok(None);
    }
    Ok(Some(all))
}

/// The always-on nodes with their states, if the mesh has some and none of them answers.
async fn silent_servers(client: &Client) -> Result<Option<String>, Failure> {
    let mut servers = client.members().await?;
    servers.retain(|node| node.always_on == Some(true) && node.state != NodeStatus::Expelled);
    if servers.is_empty() || servers.iter().any(|node| node.state.is_alive()) {
        return Ok(None);
    }

    let describe = |node: &NodeView| match node.state {
        NodeStatus::Left => format!("{} was stopped", node.name),
        _ => format!("{} is down", node.name),
    };
    Ok(Some(messages::list(servers.iter().map(describe))))
}

async fn list(client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let known = known(client, printer).await?;
    let is_known = known.is_some();
    let all = known.unwrap_or_default();
    if all.is_empty() && !printer.json {
        if is_known {
            printer.message("no services; start one with `gpuvine serve`");
        }
        return Ok(Exit::Done);
    }
    let row = |service: &ServiceView| {
        vec![
            service.name.clone(),
            service.owner.clone(),
            service.state.clone(),
            format!("{}/{}", service.replicas_ready, service.replicas_max),
            service.connections.to_string(),
            service.nodes.join(","),
            service.allow.join(","),
            shorten(service.models.join(","), 40),
            service.job.clone(),
            service.reason.clone(),
        ]
    };
    let header =
        ["NAME", "OWNER", "STATE", "READY", "OPEN", "NODES", "ALLOW", "MODELS", "JOB", "REASON"];
    let narrow = Narrow { optional: &["ALLOW", "OPEN", "MODELS"], cuts_notes: false };
    printer
        .value(&all, |all| printer.table_with(narrow, &header, all.iter().map(row).collect()))?;
    for service in
        all.iter().filter(|service| service.own && service.state != "ready" && !printer.json)
    {
        if let Some(replica) = &service.failed_replica {
            last_lines(&service.name, replica, client, printer).await;
        }
    }
    Ok(Exit::Done)
}

/// Prints the end of a replica's output on standard error, as far as its node answers.
pub(super) async fn last_lines(name: &str, replica: &str, client: &Client, printer: &Printer) {
    let mut bytes = Vec::new();
    let read = async {
        let wanted = Wanted { latest: Latest::new(Some(LAST_LINES), None), ..Wanted::default() };
        let client = client.skipping_redraws(true);
        let mut reader = OutputReader::open(&client, replica, wanted).await.ok()?;
        loop {
            match reader.next().await.ok()? {
                Frame::Stdout(more) | Frame::Stderr(more) => bytes.extend_from_slice(&more),
                Frame::Ended(_) => return Some(()),
                _ => {}
            }
        }
    };
    let _ = timeout(READ_WITHIN, Box::pin(read)).await;
    for line in String::from_utf8_lossy(&bytes).lines() {
        printer.message(&format!("{name} | {}", shorten(printable(line), 500)));
    }
}

async fn stop(name: &str, client: &Client, printer: &Printer) -> Result<Exit, Failure> {
    let mut versions = all(client, printer).await?;
    versions.retain(|version| version.is_named(name));
    let others = messages::list(versions.iter().map(ServiceView::full_name));
    versions.retain(|version| version.own || name.contains('/'));
    let mut jobs: Vec<_> = versions.into_iter().map(|version| version.job).collect();
    // A version is in no list while it is new, or while its home changes.
    let is_meant = |job: &JobView| {
        let service = job.details.service.as_ref();
        service.is_some_and(|service| service.spec.name == name) && !job.state.is_ended()
    };
    let mut unlisted = client.own_jobs().await?;
    let owner = user::owner(client).await?;
    unlisted.retain(|job| is_meant(job) && job.owner == owner && !jobs.contains(&job.id));
    jobs.extend(unlisted.into_iter().map(|job| job.id));
    if jobs.is_empty() {
        let hint = if others.is_empty() {
            "see `gpuvine services`".into()
        } else {
            format!("an admin can name {others}")
        };
        return Err(Code::NoSuchService
            .error(format!("you have no service `{name}`"))
            .hint(hint)
            .into());
    }
    let client = client.anywhere();
    let end = async |job: &String| {
        client.at_home(job, async |home, job| home.cancel(job, false).await).await?;
        let mut wait = Wait::short("a service to end");
        while !client.find(job).await?.1.state.is_ended() {
            wait.pause().await;
        }
        let mut wait = Wait::short("the results of a service");
        // Only the machine that has started it gets its data.
        while let Some(results) = client.job(job).await.ok().and_then(|job| job.results) {
            match results {
                DeliveryState::Arrived(_) => break,
                DeliveryState::Coming => wait.pause().await,
                DeliveryState::Failed(why)
                | DeliveryState::Late(why)
                | DeliveryState::Partial(why) => {
                    printer.message(&why);
                    break;
                }
            }
        }
        Ok::<_, Failure>(())
    };
    // A version whose home is gone must not keep the others running.
    let waits = || "waiting for the end of its replicas, and for their results".into();
    let ended = Notice::new(printer, false).during(waits, join_all(jobs.iter().map(&end))).await;
    ended.into_iter().collect::<Result<(), _>>().map_err(|failure| {
        match failure.error.known_code() {
            Some(Code::NoSuchJob) if name.contains('/') => {
                Code::NotYours.error(format!("only its owner or an admin can stop {name}")).into()
            }
            _ => failure,
        }
    })?;
    if let Some(last) = jobs.last()
        && let Some(told) = left_data(last, &client).await
    {
        printer.message(&told);
    }
    printer.value(&json!({ "stopped": name, "jobs": jobs }), |_| format!("{name} is stopped"))
}

/// Adds its owner to each name of `--service`, because the daemon does not know whose service a
/// name has meant before.
pub(super) async fn name_owners(
    job: &mut JobOptions,
    client: &Client,
    printer: &Printer,
) -> Result<(), Failure> {
    let services = find(&job.service, client, printer).await?;
    for (name, service) in job.service.iter_mut().zip(&services).filter(|(_, it)| !it.own) {
        *name = service.full_name();
    }
    if let Some(service) = services.iter().find(|service| !service.own && !job.pass_key)
        && let Some(earlier) = job.node_of_0_2(&client.members().await?)
    {
        printer.message(&printable(&format!(
            "{} has gpuvine {}: on such a node, {} gets the API keys in the job's requests",
            earlier.name, earlier.version, service.owner
        )));
    }
    Ok(())
}
