//! Generates the OpenAPI document from the handlers. Only tests compile this module, because utoipa
//! takes long to compile. The server embeds the result, which `reference.rs` writes to
//! `openapi.json`.
#![cfg(test)]

mod derived_operations;
mod entry_fields;
mod extra_parameters;
mod header_definitions;
mod headers;
mod markdown;
mod problem_examples;
mod problems;
mod reference;
mod shared_responses;

use http::Method;
use utoipa::{
    Modify, OpenApi,
    openapi::{
        OpenApi as Model, RefOr, Schema,
        path::Operation,
        security::{HttpAuthScheme, HttpBuilder, SecurityScheme},
    },
};

use self::{
    derived_operations::{AddHeadOperations, AddKeyInQuery},
    entry_fields::AddEntryFields,
    extra_parameters::AddExtraParameters,
    shared_responses::SharedResponses,
};
use crate::{
    operation::{ELEMENTS, KV, REDIS, ROUTES, Route, with_operations},
    views,
};

// Defines `ApiDescription`, the root of the document. `with_operations!` calls this macro with one
// row for each operation of the API, and only the handler's name (`$view`) is used here. The
// modifiers, which this file and its submodules define, then edit the document in the listed order.
macro_rules! define {
    ($($operation:ident $view:ident $class:ident $routes:tt $problems:tt)+) => {
        #[derive(OpenApi)]
        #[openapi(
            info(
                title = "kvstore",
                description = "A persistent key-value store.",
                license(name = "Apache-2.0", identifier = "Apache-2.0")
            ),
            servers((url = "/", description = "The server that provides this document")),
            paths($(views::$view),+),
            components(schemas(crate::serializers::schemas::Problem)),
            tags(
                (name = "values", description = "Read and write values"),
                (name = "access", description = "Manage tokens and signed URLs"),
                (name = "operation", description = "Monitor and administer a node"),
                (name = "documents", description = "The OpenAPI document and the documentation \
                    pages"),
            ),
            security(("token" = []), ()),
            modifiers(&AddIntroduction, &AddEntryFields, &DescribeRecordTypes, &AddTokenScheme, &AddKeyInQuery,
                &AddHeadOperations, &AddExtraParameters, &AddCommonResponses),
        )]
        struct ApiDescription;
    };
}
with_operations!(define);

/// Adds the introduction. Its table of problem types is generated from the definitions that the
/// server uses.
struct AddIntroduction;

const INTRODUCTION: &str = include_str!("introduction.md");

impl Modify for AddIntroduction {
    fn modify(&self, model: &mut Model) {
        let introduction = INTRODUCTION.replace("{{problems}}", problems::table().trim_end());
        model.info.description = Some(introduction.trim_end().to_owned());
    }
}

/// Describes the `type` field that tells the variants of the `GroupRecord` schema apart. The field
/// is an enum tag, so no Rust field exists whose doc comment could supply the description.
struct DescribeRecordTypes;

impl Modify for DescribeRecordTypes {
    fn modify(&self, model: &mut Model) {
        let record = model.components.as_mut().and_then(|all| all.schemas.get_mut("GroupRecord"));
        let Some(RefOr::T(Schema::OneOf(record))) = record else { return };

        for variant in &mut record.items {
            if let RefOr::T(Schema::Object(variant)) = variant
                && let Some(RefOr::T(Schema::Object(tag))) = variant.properties.get_mut("type")
            {
                tag.description = Some("The kind of record.".to_owned());
            }
        }
    }
}

/// Adds the bearer token security scheme.
struct AddTokenScheme;

impl Modify for AddTokenScheme {
    fn modify(&self, model: &mut Model) {
        let components = model.components.get_or_insert_with(Default::default);
        let description = "The root token (`KVSTORE_TOKEN`) or a token created with it. A server \
            without a root token accepts all requests.";
        let scheme = HttpBuilder::new()
            .scheme(HttpAuthScheme::Bearer)
            .description(Some(description))
            .build();

        components.add_security_scheme("token", SecurityScheme::Http(scheme));
    }
}

/// Adds the problem responses and common headers, so that each handler does not have to list them.
struct AddCommonResponses;

impl Modify for AddCommonResponses {
    fn modify(&self, model: &mut Model) {
        let mut shared = SharedResponses::default();
        for route in ROUTES {
            if let Some(operation) = operation_mut(model, route) {
                problems::add_to_operation(operation, route);
                headers::add_to_operation(operation, route);
                shared.extract_from(operation);
            }
        }

        let components = model.components.get_or_insert_with(Default::default);
        problem_examples::add_components(components);
        header_definitions::add_components(components);
        shared.add_components(components);
    }
}

/// Returns the OpenAPI operation for `route`.
fn operation_mut<'a>(model: &'a mut Model, route: &Route) -> Option<&'a mut Operation> {
    let item = model.paths.paths.get_mut(route.path)?;
    match route.method {
        Method::GET => item.get.as_mut(),
        Method::HEAD => item.head.as_mut(),
        Method::PUT => item.put.as_mut(),
        Method::POST => item.post.as_mut(),
        Method::PATCH => item.patch.as_mut(),
        Method::DELETE => item.delete.as_mut(),
        _ => None,
    }
}

impl Route {
    /// Returns whether requests on this route can specify a key, either in the path or with
    /// `?key=`.
    fn has_key(&self) -> bool {
        self.path == KV || self.path == ELEMENTS || self.path.ends_with("/{key}/")
    }

    fn takes_idempotency_key(&self) -> bool {
        self.operation.is_write()
            && self.operation != crate::operation::Operation::Calls
            && !self.path.starts_with(REDIS)
    }
}

mod tests {
    use super::*;

    #[test]
    fn document_and_route_table_list_the_same_operations() {
        let document = serde_json::to_value(ApiDescription::openapi()).unwrap();
        let paths = document["paths"].as_object().unwrap();
        let mut documented: Vec<_> = paths
            .iter()
            .flat_map(|(path, item)| {
                item.as_object()
                    .unwrap()
                    .keys()
                    .map(move |method| format!("{} {path}", method.to_uppercase()))
            })
            .collect();
        let mut routed: Vec<_> =
            ROUTES.iter().map(|route| format!("{} {}", route.method, route.path)).collect();
        documented.sort();
        routed.sort();
        assert_eq!(documented, routed);
    }

    #[test]
    fn operation_ids_are_distinct() {
        let document = serde_json::to_value(ApiDescription::openapi()).unwrap();
        let items = document["paths"].as_object().unwrap().values();
        let mut ids: Vec<_> = items
            .flat_map(|item| {
                item.as_object()
                    .unwrap()
                    .values()
                    .map(|operation| operation["operationId"].to_string())
            })
            .collect();
        let all = ids.len();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), all, "{ids:?}");
    }
}
