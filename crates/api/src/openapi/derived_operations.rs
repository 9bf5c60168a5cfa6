//! Completes the OpenAPI document. Each operation that has no separate description is copied from
//! a similar operation.

use http::Method;
use utoipa::{
    Modify,
    openapi::{
        OpenApi as Model, RefOr,
        path::{Operation, ParameterIn},
    },
};

use crate::operation::{ELEMENTS, ROUTES};

/// Documents the operations that take the key as `?key=` by copying their `/<key>/` variants. These
/// are `PUT` and `PATCH` on `/kv/`, and `GET` and `POST` on `/elements/`. `GET`, `HEAD` and
/// `DELETE` on `/kv/` are not copied, because the range operations already occupy that path.
pub(super) struct AddKeyInQuery;

impl Modify for AddKeyInQuery {
    fn modify(&self, model: &mut Model) {
        if let Some(mut item) = model.paths.paths.get("/kv-store/v1/elements/{key}/").cloned() {
            item.get = item.get.map(with_key_in_query);
            item.post = item.post.map(with_key_in_query);
            model.paths.paths.insert(ELEMENTS.to_owned(), item);
        }

        let Some(key_path) = model.paths.paths.get("/kv-store/v1/kv/{key}/").cloned() else {
            return;
        };
        let Some(collection_path) = model.paths.paths.get_mut("/kv-store/v1/kv/") else { return };
        collection_path.put = key_path.put.map(with_key_in_query);
        collection_path.patch = key_path.patch.map(with_key_in_query);
    }
}

fn with_key_in_query(mut operation: Operation) -> Operation {
    operation.operation_id = operation.operation_id.map(|id| format!("{id}_by_query"));
    operation.summary =
        operation.summary.map(|summary| format!("{summary} (key in the query string)"));

    for parameter in operation.parameters.iter_mut().flatten() {
        if let RefOr::T(parameter) = parameter
            && parameter.name == "key"
        {
            parameter.parameter_in = ParameterIn::Query;
        }
    }

    operation
}

/// Documents each `HEAD` route that has no description of its own by copying the `GET` operation
/// without its response bodies.
pub(super) struct AddHeadOperations;

impl Modify for AddHeadOperations {
    fn modify(&self, model: &mut Model) {
        for route in ROUTES.iter().filter(|route| route.method == Method::HEAD) {
            let Some(item) = model.paths.paths.get_mut(route.path) else { continue };
            if item.head.is_none() {
                item.head = item.get.clone().map(into_head_operation);
            }
        }
    }
}

fn into_head_operation(mut operation: Operation) -> Operation {
    operation.operation_id = operation.operation_id.map(|id| format!("head_{id}"));
    operation.summary = operation.summary.map(|summary| format!("{summary} (headers only)"));

    for response in operation.responses.responses.values_mut() {
        if let RefOr::T(response) = response {
            response.content.clear();
        }
    }

    operation
}
