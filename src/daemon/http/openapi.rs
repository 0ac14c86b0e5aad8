//! The OpenAPI document of the local API. The schemas are derived from the types in `api/`.

mod routes;

use utoipa::openapi::path::{HttpMethod, OperationBuilder, Parameter, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{Array, Object, Schema};
use utoipa::openapi::{
    Components, Content, Info, OpenApi, Paths, Ref, RefOr, Required, Response, ResponseBuilder,
};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use crate::api::ErrorBody;
use crate::api::json::Json;

const JSON: &str = "application/json";

const ABOUT: &str = "The API of a gpuvine daemon, on its Unix socket. Times are UTC in ISO 8601. \
                     The routes below `/v1/jobs` also work for the jobs of another node, below \
                     `/v1/nodes/{node}/jobs` and for admins below `/v1/admin/{node}/jobs`.";

type Schemas = Vec<(String, RefOr<Schema>)>;

/// One method of one path.
struct Route {
    method: HttpMethod,
    path: &'static str,
    operation: OperationBuilder,
    /// The schemas that it refers to.
    schemas: Schemas,
}

impl Route {
    fn new(method: HttpMethod, path: &'static str, summary: &str) -> Self {
        let mut operation = OperationBuilder::new().summary(Some(summary));
        for name in path.split('/').filter_map(|it| it.strip_prefix('{')?.strip_suffix('}')) {
            let mut parameter = parameter::<String>(name, ParameterIn::Path);
            parameter.required = Required::True;
            operation = operation.parameter(parameter);
        }
        let mut route = Self { method, path, operation, schemas: Vec::new() };
        let error = route.refer::<ErrorBody>();
        route.response("default", json("The request has failed.", error))
    }

    /// Adds what the summary and the schemas do not say.
    fn about(self, description: &str) -> Self {
        Self { operation: self.operation.description(Some(description)), ..self }
    }

    fn refer<T: ToSchema>(&mut self) -> RefOr<Schema> {
        self.schemas.push((T::name().into(), T::schema()));
        T::schemas(&mut self.schemas);
        Ref::from_schema_name(T::name()).into()
    }

    fn response(self, status: &str, response: Response) -> Self {
        Self { operation: self.operation.response(status, response), ..self }
    }

    fn gives<T: ToSchema>(mut self) -> Self {
        let schema = self.refer::<T>();
        self.response("200", json("The answer.", schema))
    }

    fn lists<T: ToSchema>(mut self) -> Self {
        let items = self.refer::<T>();
        self.response("200", json("The list.", Array::new(items).into()))
    }

    /// It answers with JSON that has no type of its own.
    fn gives_json(self) -> Self {
        self.response("200", json("The answer.", serde_json::Value::schema()))
    }

    /// It switches to a stream of frames.
    fn upgrades(self) -> Self {
        let about = "The stream, after `Connection: upgrade` and `Upgrade: gpuvine-attach/1`.";
        self.response("101", Response::new(about))
    }

    fn body(self, media: &str, schema: RefOr<Schema>) -> Self {
        let body = RequestBodyBuilder::new().content(media, Content::new(Some(schema)));
        let body = body.required(Some(Required::True)).build();
        Self { operation: self.operation.request_body(Some(body)), ..self }
    }

    fn takes<T: ToSchema>(mut self) -> Self {
        let schema = self.refer::<T>();
        self.body(JSON, schema)
    }

    fn takes_bytes(self) -> Self {
        self.body(
            "application/octet-stream",
            Object::with_type(utoipa::openapi::Type::String).into(),
        )
    }

    fn query<T: IntoParams>(self) -> Self {
        let parameters = T::into_params(|| Some(ParameterIn::Query));
        Self { operation: self.operation.parameters(Some(parameters)), ..self }
    }

    /// Adds optional parameters of one type.
    fn with<T: PartialSchema>(mut self, names: &[&str]) -> Self {
        for name in names {
            self.operation = self.operation.parameter(parameter::<T>(name, ParameterIn::Query));
        }
        self
    }
}

fn parameter<T: PartialSchema>(name: &str, place: ParameterIn) -> Parameter {
    let mut parameter = Parameter::new(name);
    parameter.parameter_in = place;
    parameter.required = Required::False;
    parameter.schema = Some(T::schema());
    parameter
}

fn json(about: &str, schema: RefOr<Schema>) -> Response {
    ResponseBuilder::new().description(about).content(JSON, Content::new(Some(schema))).build()
}

/// Describes the optional fields that a released Rust type cannot get. Its schema keeps its name,
/// because generated clients use that name.
fn add_later_fields(components: &mut Components) {
    let fields =
        [("Status", "expelled", bool::schema()), ("NodeView", "warnings", <Vec<String>>::schema())];
    for (name, field, schema) in fields {
        if let Some(RefOr::T(Schema::Object(object))) = components.schemas.get_mut(name) {
            object.properties.insert(field.into(), schema);
        }
    }
}

pub(super) async fn document() -> Json<OpenApi> {
    let (mut paths, mut components) = (Paths::new(), Components::new());
    for Route { method, path, operation, schemas } in routes::all() {
        paths.add_path_operation(path, vec![method], operation);
        components.schemas.extend(schemas);
    }
    add_later_fields(&mut components);
    let mut info = Info::new("gpuvine", env!("CARGO_PKG_VERSION"));
    info.description = Some(ABOUT.into());
    let mut document = OpenApi::new(info, paths);
    document.components = Some(components);
    Json(document)
}

#[cfg(test)]
mod tests {
    use crate::reference;

    #[test]
    fn the_reference_of_the_routes_is_current() -> anyhow::Result<()> {
        let mut listed = Vec::new();
        for (section, routes) in super::routes::sections() {
            for route in routes {
                let method = serde_json::to_value(route.method)?;
                listed.push(reference::routes::Route {
                    section,
                    method: method.as_str().unwrap().to_uppercase(),
                    path: route.path,
                    operation: serde_json::to_value(route.operation.build())?,
                });
            }
        }
        reference::routes::check(&listed)
    }

    #[tokio::test]
    async fn a_released_schema_keeps_its_name_when_it_gets_a_field() {
        let document = serde_json::to_value(super::document().await.0).unwrap();
        let schemas = &document["components"]["schemas"];
        assert_eq!(schemas["Status"]["properties"]["expelled"]["type"], "boolean");
        assert_eq!(schemas["NodeView"]["properties"]["warnings"]["type"], "array");
    }

    /// The router cannot be asked for its paths, so they are read from its source.
    #[tokio::test]
    async fn each_route_is_described_and_each_reference_has_its_schema() {
        let document = serde_json::to_value(super::document().await.0).unwrap();
        let source = [include_str!("../http.rs"), include_str!("node/maintenance.rs")].concat();
        let paths = source.split(".route(").skip(1).filter_map(|rest| rest.split('"').nth(1));
        let is_local = |path: &&str| {
            !path.ends_with("{*rest}")
                && !["/v1/dial-back", "/v1/ranks/{rank}/access"].contains(path)
        };
        let mut paths: Vec<&str> = paths.filter(is_local).collect();
        paths.sort_unstable();
        paths.dedup();
        let described = document["paths"].as_object().unwrap().keys();
        let mut described: Vec<&str> = described.map(String::as_str).collect();
        described.sort_unstable();
        assert_eq!(described, paths);
        for rest in document.to_string().split("#/components/schemas/").skip(1) {
            let name = rest.split('"').next().unwrap();
            assert!(document["components"]["schemas"].get(name).is_some(), "{name}");
        }
    }
}
