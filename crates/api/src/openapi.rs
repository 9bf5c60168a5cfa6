//! The OpenAPI document, built from the views. It is built when it is first asked for, and kept.

mod entry_fields;
mod headers;
mod problems;
mod shared_responses;

use std::sync::LazyLock;

use bytes::Bytes;
use http::Method;
use utoipa::{
    Modify, OpenApi,
    openapi::{
        OpenApi as Model, RefOr,
        path::{Operation, ParameterIn},
        security::{HttpAuthScheme, HttpBuilder, SecurityScheme},
    },
};

use self::{entry_fields::AddEntryFields, shared_responses::SharedResponses};
use crate::{
    operation::{ROUTES, Route, with_operations},
    state::OpenApiDocument,
    views,
};

macro_rules! define {
    ($($operation:ident $view:ident $class:ident $routes:tt $problems:tt)+) => {
        #[derive(OpenApi)]
        #[openapi(
            info(
                title = "kvstore",
                description = "A persistent key-value store.",
                license(name = "Apache-2.0", identifier = "Apache-2.0")
            ),
            servers((url = "/", description = "The server that this document comes from")),
            paths($(views::$view),+),
            components(schemas(crate::serializers::schemas::Problem)),
            tags(
                (name = "values", description = "Reading and writing"),
                (name = "access", description = "Tokens and signed links"),
                (name = "operation", description = "Running a node"),
                (name = "documents", description = "This document, and pages to read it"),
            ),
            security(("token" = []), ()),
            modifiers(&AddIntroduction, &AddEntryFields, &AddTokenScheme, &AddKeyInQuery, &AddHeadOperations, &AddCommonResponses),
        )]
        struct Description;
    };
}
with_operations!(define);

/// What a reader should know before the first operation. The table of problems is the one that the server answers by.
struct AddIntroduction;

const INTRODUCTION: &str = include_str!("openapi/introduction.md");

impl Modify for AddIntroduction {
    fn modify(&self, model: &mut Model) {
        model.info.description = Some(
            INTRODUCTION
                .replace("{{problems}}", problems::table().trim_end())
                .trim_end()
                .to_owned(),
        );
    }
}

/// The token that a server may ask for.
struct AddTokenScheme;

impl Modify for AddTokenScheme {
    fn modify(&self, model: &mut Model) {
        let components = model.components.get_or_insert_with(Default::default);
        let description = "The server's token (`KVSTORE_TOKEN`), or one made with it. A server without one takes every request.";
        let scheme = HttpBuilder::new()
            .scheme(HttpAuthScheme::Bearer)
            .description(Some(description))
            .build();
        components.add_security_scheme("token", SecurityScheme::Http(scheme));
    }
}

/// `/kv/?key=` takes what `/kv/<key>/` does, with the key in the query. Where `/kv/` has an operation of its own, words tell it.
struct AddKeyInQuery;

impl Modify for AddKeyInQuery {
    fn modify(&self, model: &mut Model) {
        let Some(value) = model.paths.paths.get("/kv-store/v1/kv/{key}/").cloned() else { return };
        let Some(keys) = model.paths.paths.get_mut("/kv-store/v1/kv/") else { return };
        keys.put = value.put.map(with_key_in_query);
        keys.patch = value.patch.map(with_key_in_query);
    }
}

fn with_key_in_query(mut operation: Operation) -> Operation {
    operation.operation_id = operation.operation_id.map(|id| format!("{id}_by_query"));
    operation.summary = operation.summary.map(|summary| format!("{summary}, named in the query"));
    for parameter in operation.parameters.iter_mut().flatten() {
        if let RefOr::T(parameter) = parameter
            && parameter.name == "key"
        {
            parameter.parameter_in = ParameterIn::Query;
        }
    }
    operation
}

/// HEAD is GET without a body: where its view has no description, it would say nothing more.
struct AddHeadOperations;

impl Modify for AddHeadOperations {
    fn modify(&self, model: &mut Model) {
        for route in ROUTES.iter().filter(|route| route.method == Method::HEAD) {
            let Some(item) = model.paths.paths.get_mut(route.path) else { continue };
            let Some(mut head) = item.get.clone().filter(|_| item.head.is_none()) else { continue };
            head.operation_id = head.operation_id.map(|id| format!("head_{id}"));
            head.summary = head.summary.map(|summary| format!("{summary}, headers only"));
            for response in head.responses.responses.values_mut() {
                if let RefOr::T(response) = response {
                    response.content.clear();
                }
            }
            item.head = Some(head);
        }
    }
}

/// What views need not say one by one: problems and headers.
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
        problems::add_components(components);
        headers::add_components(components);
        shared.add_components(components);
    }
}

/// A route's operation in the document.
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

/// The document, to be built when it is first asked for.
pub(crate) fn document() -> OpenApiDocument {
    OpenApiDocument {
        // A failure is a mistake in this crate, which the snapshot test would show.
        json: LazyLock::new(|| build(|model| model.to_pretty_json().unwrap_or_default())),
        yaml: LazyLock::new(|| build(|model| model.to_yaml().unwrap_or_default())),
    }
}

/// Builds on a thread of its own: what building takes, stack and heap, goes back with the thread and is not kept for good.
fn build(write: fn(&Model) -> String) -> Bytes {
    let builder = std::thread::Builder::new().name("document".to_owned());
    let built = builder.spawn(move || write(&Description::openapi()));
    built.ok().and_then(|thread| thread.join().ok()).unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_and_route_table_list_the_same_operations() {
        let document: serde_json::Value = serde_json::from_slice(&document().json).unwrap();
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
        let document: serde_json::Value = serde_json::from_slice(&document().json).unwrap();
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
