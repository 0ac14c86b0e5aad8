//! Ports of jobs that the page has forwarded. They stay open until the job or the command ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{Path, State};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::api::Code;
use crate::api::client::Client;
use crate::api::json::Json;
use crate::cli::forward::{self, Forwarded};
use crate::cli::web::answer::Refusal;
use crate::cli::web::worker::{Worker, stopping};

/// Most ports that are forwarded at once.
const PORTS_MAX: usize = 32;

/// A forwarded port. Dropping it closes the port.
struct Open {
    forwarded: Forwarded,
    /// Is closed when the forwarding has ended.
    alive: oneshot::Sender<()>,
}

/// The forwarded ports, by job and port in the job.
#[derive(Clone)]
pub(super) struct Forwards {
    worker: Worker,
    open: Arc<Mutex<BTreeMap<(String, u16), Open>>>,
}

impl Forwards {
    pub(super) fn new(worker: Worker) -> Self {
        Self { worker, open: Arc::default() }
    }

    /// The ports of one job. Forgets those of all jobs that have ended.
    fn of(&self, job: &str) -> Json<Vec<Forwarded>> {
        let mut open = self.open.lock();
        open.retain(|_, port| !port.alive.is_closed());
        let ports = open.iter().filter(|((of, _), _)| of == job);
        Json(ports.map(|(_, port)| port.forwarded.clone()).collect())
    }
}

pub(super) async fn list(
    State(forwards): State<Forwards>,
    Path(job): Path<String>,
) -> Json<Vec<Forwarded>> {
    forwards.of(&job)
}

pub(super) async fn open(
    State(forwards): State<Forwards>,
    Path((job, port)): Path<(String, u16)>,
) -> Result<Json<Vec<Forwarded>>, Refusal> {
    let known = forwards.of(&job);
    if forwards.open.lock().contains_key(&(job.clone(), port)) {
        return Ok(known);
    }
    if forwards.open.lock().len() >= PORTS_MAX {
        let told = format!("{PORTS_MAX} ports are forwarded already");
        return Err(Code::TooManyPorts.error(told).hint("close one of them").into());
    }
    let ((tell, told), (alive, closed)) = (oneshot::channel(), oneshot::channel::<()>());
    let id = job.clone();
    let work = move |client: Client| async move {
        match forward::open(client, id, port).await {
            Ok((forwarded, serve)) => {
                let _ = tell.send(Ok(forwarded));
                tokio::select! {
                    () = serve => {}
                    _ = closed => {}
                }
            }
            Err(failure) => _ = tell.send(Err(failure)),
        }
    };
    forwards.worker.spawn(work).await;
    let forwarded = told.await.map_err(|_| stopping())??;
    forwards.open.lock().insert((job.clone(), port), Open { forwarded, alive });
    Ok(forwards.of(&job))
}

pub(super) async fn close(
    State(forwards): State<Forwards>,
    Path((job, port)): Path<(String, u16)>,
) -> Json<Vec<Forwarded>> {
    forwards.open.lock().remove(&(job.clone(), port));
    forwards.of(&job)
}
