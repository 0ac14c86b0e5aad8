//! Generates `routes.md` from the OpenAPI document. The document is private to the daemon, so the
//! test is in `daemon/http/openapi.rs`.

use anyhow::Result;
use serde_json::Value;

use super::{check_page, code_list};

/// One method of one path.
pub(crate) struct Route {
    /// The heading under which the page lists the route.
    pub(crate) section: &'static str,
    pub(crate) method: String,
    pub(crate) path: &'static str,
    /// The route's operation object in the OpenAPI document.
    pub(crate) operation: Value,
}

pub(crate) fn check(routes: &[Route]) -> Result<()> {
    let mut blocks = Vec::new();
    for section in routes.chunk_by(|first, second| first.section == second.section) {
        blocks.push(format!("## {}", section[0].section));
        blocks.extend(section.iter().map(describe));
    }

    check_page("routes.md", "src/daemon/http/openapi/routes.rs", |_| Ok(blocks.join("\n\n")))
}

fn describe(route: &Route) -> String {
    let operation = &route.operation;
    let about = format!("{}. {}", text(&operation["summary"]), text(&operation["description"]));

    let mut facts = parameters(operation);
    if let Some(body) = operation.get("requestBody") {
        facts.push(format!("- Body: {}", content_name(body)));
    }
    if let Some(answer) = operation["responses"].get("200") {
        facts.push(format!("- Answer: {}", content_name(answer)));
    }
    if operation["responses"].get("101").is_some() {
        facts.push("- Answer: a [stream](api.md#streams)".into());
    }

    format!("### {} {}\n\n{}\n\n{}", route.method, route.path, about.trim_end(), facts.join("\n"))
}

/// The list items for the query: one for all parameters, and one for each that has a description.
fn parameters(operation: &Value) -> Vec<String> {
    let mut names = Vec::new();
    let mut items = Vec::new();
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        if parameter["in"] != "query" {
            continue;
        }
        let name = text(&parameter["name"]);
        if let Some(description) = parameter.get("description") {
            items.push(format!("  - `{name}`: {}", text(description)));
        }
        names.push(name);
    }

    if !names.is_empty() {
        items.insert(0, format!("- Query: {}", code_list(names)));
    }
    items
}

/// Names the schema of a request or a response.
fn content_name(message: &Value) -> String {
    let Some(content) = message["content"].get("application/json") else { return "bytes".into() };
    let schema = &content["schema"];
    if let Some(name) = schema_name(&schema["items"]) {
        return format!("a list of {name}");
    }
    schema_name(schema).unwrap_or_else(|| "JSON".into())
}

fn schema_name(schema: &Value) -> Option<String> {
    let (_, name) = schema["$ref"].as_str()?.rsplit_once('/')?;
    Some(format!("`{name}`"))
}

/// A JSON string in one line.
fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().replace('\n', " ")
}
