//! Finds the `model` of a request, and replaces it.

use std::ops::Range;

use hyper::Uri;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

/// The model that a request asks for.
pub(super) struct ModelField {
    pub(super) name: String,
    place: Place,
}

enum Place {
    Form(Range<usize>),
    Json(Range<usize>),
    /// As in `/v1/realtime?model=NAME`.
    Query,
}

impl ModelField {
    pub(super) fn find(uri: &Uri, body: &[u8]) -> Option<Self> {
        let in_json = || model_in_json(body).map(|(name, at)| (name, Place::Json(at)));
        let in_form = || model_in_form(body).map(|(name, at)| (name, Place::Form(at)));
        let in_query = || {
            let (_, name) = parameters(uri).into_iter().find(|(key, _)| key == "model")?;
            Some((name, Place::Query))
        };
        let (name, place) = in_json().or_else(in_form).or_else(in_query)?;
        Some(Self { name, place })
    }

    pub(super) fn replace(self, model: &str, uri: &mut Uri, body: &mut Vec<u8>) {
        match self.place {
            Place::Form(at) => drop(body.splice(at, model.bytes())),
            Place::Json(at) => drop(body.splice(at, json!(model).to_string().into_bytes())),
            Place::Query => {
                let mut all = parameters(uri);
                for (_, value) in all.iter_mut().filter(|(key, _)| key == "model") {
                    model.clone_into(value);
                }
                let query = serde_urlencoded::to_string(all).unwrap_or_default();
                if let Ok(changed) = format!("{}?{query}", uri.path()).parse() {
                    *uri = changed;
                }
            }
        }
    }
}

fn parameters(uri: &Uri) -> Vec<(String, String)> {
    serde_urlencoded::from_str(uri.query().unwrap_or_default()).unwrap_or_default()
}

/// The model, and where the body has it. The rest must stay as it is: schemas depend on its order.
fn model_in_json(body: &[u8]) -> Option<(String, Range<usize>)> {
    #[derive(Deserialize)]
    struct Fields<'a> {
        #[serde(borrow)]
        model: &'a RawValue,
    }
    let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let quoted = serde_json::from_slice::<Fields<'_>>(text).ok()?.model.get();
    let start = quoted.as_ptr().addr() - body.as_ptr().addr();
    Some((serde_json::from_str(quoted).ok()?, start..start + quoted.len()))
}

/// The same for `multipart/form-data`, in which audio is sent.
fn model_in_form(body: &[u8]) -> Option<(String, Range<usize>)> {
    let find = |from: usize, wanted: &[u8]| {
        Some(from + body.get(from..)?.windows(wanted.len()).position(|part| part == wanted)?)
    };
    let field = find(0, b"; name=\"model\"\r\n").or_else(|| find(0, b"; name=model\r\n"))?;
    let start = find(field, b"\r\n\r\n")? + 4;
    let at = start..find(start, b"\r\n")?;
    Some((str::from_utf8(&body[at.clone()]).ok()?.into(), at))
}
