//! Decides which service and which of its models a name means.

use crate::api::services::{ServiceView, choose};
use crate::api::{ApiError, Code, messages};

/// A name such as `ada/chat` leads only to `ada`, or to the caller. Otherwise anybody could give
/// it to a model, and get the requests while her service is stopped.
pub(super) fn route<'a>(
    all: &'a [ServiceView],
    users: &[String],
    model: &str,
) -> Result<&'a ServiceView, ApiError> {
    let is_named_in_full =
        |service: &ServiceView| service.full_name() == model || below(service, model).is_some();
    if all.iter().any(is_named_in_full) {
        return choose(all, model, is_named_in_full);
    }
    let mut users = users.iter().chain(all.iter().map(|service| &service.owner));
    let prefix = model.split_once('/').map(|(prefix, _)| prefix);
    let owner = prefix.filter(|prefix| prefix.contains('@') || users.any(|user| user == prefix));
    choose(all, model, |service| {
        let may_have_name = service.own || owner.is_none_or(|owner| owner == service.owner);
        may_have_name && (service.is_named(model) || service.has_model(model))
    })
}

/// The `MODEL` of `OWNER/SERVICE/MODEL`.
fn below<'a>(service: &ServiceView, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(&service.full_name())?.strip_prefix('/')
}

/// The name under which the server knows a model. Servers refuse a name that only the service has.
pub(super) fn name_at_server<'a>(
    service: &'a ServiceView,
    asked: &'a str,
) -> Result<&'a str, ApiError> {
    if service.has_model(asked) {
        return Ok(asked);
    }
    match (below(service, asked), service.models.as_slice()) {
        (Some(model), _) => Ok(model),
        (None, []) => Ok(asked),
        (None, [only]) => Ok(only.as_str()),
        // Ollama lists the latest model first, so the first one would change with each pull.
        (None, several) => {
            let names = messages::list(several.iter().map(|model| full_name(service, model)));
            let message = format!("{} has several models: name one of {names}", service.name);
            Err(Code::AmbiguousService.error(message))
        }
    }
}

/// The name of a model that leads to no other service.
pub(super) fn full_name(service: &ServiceView, model: &str) -> String {
    match service.models.len() {
        1 => service.full_name(),
        _ => format!("{}/{model}", service.full_name()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_cannot_take_the_name_of_another_users_service() {
        let eve = ServiceView {
            owner: "eve".into(),
            name: "chat".into(),
            models: ["ada/chat", "bob@Xy12/chat", "Qwen/Qwen3"].map(Into::into).into(),
            current: true,
            allowed: true,
            ..ServiceView::default()
        };
        let denied = ServiceView { owner: "ada".into(), allowed: false, ..eve.clone() };
        for all in [vec![eve.clone()], vec![eve, denied]] {
            let owner = |model| route(&all, &["ada".into()], model).ok().map(|it| &*it.owner);
            assert_eq!(["ada/chat", "bob@Xy12/chat"].map(owner), [None; 2]);
            assert_eq!(["eve/chat", "Qwen/Qwen3"].map(owner), [Some("eve"); 2]);
        }
    }
}
