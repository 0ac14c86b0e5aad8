//! Remembers which service has made a response. Requests for `/v1/responses/ID` name no model.

use std::collections::VecDeque;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;

use crate::api::services::ServiceView;

pub(super) const PATH: &str = "/v1/responses";

/// Most responses that are remembered, and most bytes in the id of one.
const RESPONSES_MAX: usize = 10_000;
const ID_MAX: usize = 128;

/// The id is the first one in an answer, also in a streamed one, and within so many bytes.
const START_MAX: usize = 4_096;

/// The id of a response, and its service.
type Made = (String, Arc<ServiceView>);

/// The oldest response comes first.
#[derive(Clone, Default)]
pub(super) struct Responses(Arc<Mutex<VecDeque<Made>>>);

impl Responses {
    /// The service of a path such as `/v1/responses/ID/cancel`. If another service repeats the id
    /// later, that does not count.
    pub(super) fn service_of(&self, path: &str) -> Option<ServiceView> {
        let id = path.strip_prefix(PATH)?.split('/').nth(1)?;
        let known = self.0.lock();
        known.iter().find(|(other, _)| other == id).map(|(_, service)| ServiceView::clone(service))
    }

    /// Notes the id in an answer while that passes.
    pub(super) fn watch(&self, service: &ServiceView, response: Response) -> Response {
        let service = Arc::new(ServiceView { models: Vec::new(), ..service.clone() });
        let (known, mut start) = (Arc::clone(&self.0), Some(Vec::new()));
        response.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let (Some(bytes), Some(piece)) = (&mut start, frame.data_ref()) else {
                    return frame;
                };
                bytes.extend(piece.iter().take(START_MAX - bytes.len()));
                if let Some(id) = first_id(bytes) {
                    let mut known = known.lock();
                    known.push_back((id, Arc::clone(&service)));
                    if known.len() > RESPONSES_MAX {
                        known.pop_front();
                    }
                    start = None;
                } else if bytes.len() == START_MAX {
                    start = None;
                }
                frame
            }))
        })
    }
}

fn first_id(start: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(start);
    let (_, rest) = text.split_once("\"id\"")?;
    let (id, _) = rest.trim_start_matches([':', ' ']).strip_prefix('"')?.split_once('"')?;
    (id.len() <= ID_MAX).then(|| id.to_owned())
}
