//! Services in the local API.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ApiError, Code, messages};
use crate::model::text::{printable, shorten};

/// One version of a service. There are two while one replaces the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct ServiceView {
    pub(crate) name: String,
    /// A user of the mesh, or `ACCOUNT@NODE` with the start of the node's id.
    pub(crate) owner: String,
    /// The same with the whole id. Routes take this.
    pub(crate) owner_id: String,
    /// The job of this version. Its elements are the replicas.
    pub(crate) job: String,
    /// `idle`, `waiting`, `starting`, `ready`, `failing`, `stopping` or `unreachable`.
    pub(crate) state: String,
    pub(crate) reason: String,
    /// Whether new connections go to this version.
    pub(crate) current: bool,
    /// Whether one of its replicas has ever been ready.
    pub(crate) proven: bool,
    /// Whether it is yours, and whether you may call it.
    pub(crate) own: bool,
    pub(crate) allowed: bool,
    pub(crate) allow: Vec<String>,
    pub(crate) replicas_ready: usize,
    /// How many replicas it should have now. A home of version 0.2 does not tell this.
    pub(crate) replicas_wanted: Option<u32>,
    pub(crate) replicas_min: u32,
    pub(crate) replicas_max: u32,
    /// Where its replicas run.
    pub(crate) nodes: Vec<String>,
    /// Open and waiting ones.
    pub(crate) connections: u32,
    /// How many of the connections wait for a replica. A home of version 0.2 does not tell this.
    pub(crate) connections_waiting: Option<u32>,
    /// For how long connections have been waiting without a break. If none waits, this is how long
    /// the last wait took.
    pub(crate) wait_millis: Option<u64>,
    pub(crate) http: bool,
    /// Whether its program listens on all addresses of its node.
    pub(crate) exposed: bool,
    pub(crate) models: Vec<String>,
    /// The values of `--paths`.
    pub(crate) paths: Vec<String>,
    /// Whether it is a server for models. Without `--paths`, others may then use only inference.
    pub(crate) serves_models: bool,
    /// Whether its server answers `/v1/models` only with a key.
    pub(crate) needs_key: bool,
    /// Whether its server also answers under other names than `localhost`.
    pub(crate) takes_any_host: bool,
    /// The id of the last replica, if it has failed.
    pub(crate) failed_replica: Option<String>,
}

impl ServiceView {
    pub(crate) fn full_name(&self) -> String {
        format!("{}/{}", self.owner, self.name)
    }

    pub(crate) fn is_named(&self, text: &str) -> bool {
        self.name == text || self.full_name() == text
    }

    /// Ollama lists `smol` as `smol:latest`.
    pub(crate) fn has_model(&self, model: &str) -> bool {
        self.models.iter().any(|own| own == model || own.strip_suffix(":latest") == Some(model))
    }
}

/// The service that `text` means for this user: their own, or else the only one that they may call.
/// If several users offer one, none is preferred: a member could otherwise attract others'
/// requests.
pub(crate) fn choose<'a>(
    all: &'a [ServiceView],
    text: &str,
    is_meant: impl Fn(&ServiceView) -> bool,
) -> Result<&'a ServiceView, ApiError> {
    let text = shorten(printable(text), 200);
    let meant: Vec<_> = all.iter().filter(|service| service.current && is_meant(service)).collect();
    let Some(best) =
        meant.iter().max_by_key(|service| (service.own, service.allowed, service.replicas_ready))
    else {
        let message = format!("there is no service or model `{text}`");
        return Err(Code::NoSuchService.error(message).hint("see `gpuvine services`"));
    };
    let allowed = || meant.iter().filter(|service| service.allowed);
    if !best.own && allowed().any(|other| other.owner_id != best.owner_id) {
        let names = messages::list(allowed().map(|service| service.full_name()));
        return Err(Code::AmbiguousService
            .error(format!("several users serve `{text}`: name one of {names}")));
    }
    if best.allowed { Ok(best) } else { Err(messages::service_denied(&best.owner, &best.name)) }
}
