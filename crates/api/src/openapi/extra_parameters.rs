//! Lists the query parameters that would change the signatures of generated clients if an operation
//! declared them. They are in the extension `x-parameters`, which generators ignore, and which
//! Swagger UI, ReDoc and the manual show like any other parameter.

use serde_json::json;
use utoipa::{Modify, openapi::OpenApi as Model};

pub(super) const EXTENSION: &str = "x-parameters";

const RAW_BODY: &str = "Set to true to store a JSON body unchanged, instead of its `value` field.";

/// Each row has an operation ID, and the name, type and description of a parameter.
const PARAMETERS: [[&str; 4]; 6] = [
    ["put_value", "raw", "boolean", RAW_BODY],
    ["put_value_by_query", "raw", "boolean", RAW_BODY],
    [
        "read_value",
        "raw",
        "boolean",
        "Set to true to get only the value, with its stored media type. False returns the entry as \
         JSON regardless of `Accept`.",
    ],
    [
        "read_range",
        "key",
        "string",
        "Read only this key. The request then has the parameters and responses of \
         `GET /kv-store/v1/kv/{key}/`.",
    ],
    [
        "delete_range",
        "key",
        "string",
        "Delete only this key. The request then has the parameters and responses of \
         `DELETE /kv-store/v1/kv/{key}/`.",
    ],
    ["schema", "simplified", "boolean", "Set to true to get the document without unions."],
];

pub(super) struct AddExtraParameters;

impl Modify for AddExtraParameters {
    fn modify(&self, model: &mut Model) {
        let items = model.paths.paths.values_mut();
        for operation in
            items.flat_map(|item| [&mut item.get, &mut item.put, &mut item.delete]).flatten()
        {
            let parameters: Vec<_> = PARAMETERS
                .iter()
                .filter(|[id, ..]| operation.operation_id.as_deref() == Some(id))
                .map(|[_, name, kind, description]| {
                    let schema = json!({ "type": kind });
                    json!({ "name": name, "in": "query", "description": description, "schema": schema })
                })
                .collect();
            if !parameters.is_empty() {
                let extensions = operation.extensions.get_or_insert_default();
                extensions.insert(EXTENSION.to_owned(), parameters.into());
            }
        }
    }
}
