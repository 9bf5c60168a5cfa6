//! Lists the query parameters that would change the signatures of generated clients if an operation
//! declared them. They are in the extension `x-parameters`, which generators ignore, and which
//! Swagger UI, ReDoc and the manual show like any other parameter.

use serde_json::{Value, json};
use utoipa::{
    Modify,
    openapi::{OpenApi as Model, path::Operation},
};

pub(super) const EXTENSION: &str = "x-parameters";

const RAW_BODY: &str = "Set to true to store a JSON body unchanged, instead of its `value` field.";

/// A query parameter of one operation.
struct ExtraParameter {
    operation_id: &'static str,
    name: &'static str,
    schema_type: &'static str,
    description: &'static str,
}

const PARAMETERS: [ExtraParameter; 6] = [
    ExtraParameter {
        operation_id: "put_value",
        name: "raw",
        schema_type: "boolean",
        description: RAW_BODY,
    },
    ExtraParameter {
        operation_id: "put_value_by_query",
        name: "raw",
        schema_type: "boolean",
        description: RAW_BODY,
    },
    ExtraParameter {
        operation_id: "read_value",
        name: "raw",
        schema_type: "boolean",
        description: "Set to true to get only the value, with its stored media type. False \
            returns the entry as JSON regardless of `Accept`.",
    },
    ExtraParameter {
        operation_id: "read_range",
        name: "key",
        schema_type: "string",
        description: "Read only this key. The request then has the parameters and responses of \
            `GET /kv-store/v1/kv/{key}/`.",
    },
    ExtraParameter {
        operation_id: "delete_range",
        name: "key",
        schema_type: "string",
        description: "Delete only this key. The request then has the parameters and responses of \
            `DELETE /kv-store/v1/kv/{key}/`.",
    },
    ExtraParameter {
        operation_id: "schema",
        name: "simplified",
        schema_type: "boolean",
        description: "Set to true to get the document without unions.",
    },
];

pub(super) struct AddExtraParameters;

impl Modify for AddExtraParameters {
    fn modify(&self, model: &mut Model) {
        for item in model.paths.paths.values_mut() {
            for operation in [&mut item.get, &mut item.put, &mut item.delete].into_iter().flatten()
            {
                add_to_operation(operation);
            }
        }
    }
}

fn add_to_operation(operation: &mut Operation) {
    let parameters: Vec<_> = PARAMETERS
        .iter()
        .filter(|parameter| operation.operation_id.as_deref() == Some(parameter.operation_id))
        .map(ExtraParameter::to_json)
        .collect();

    if !parameters.is_empty() {
        let extensions = operation.extensions.get_or_insert_default();
        extensions.insert(EXTENSION.to_owned(), parameters.into());
    }
}

impl ExtraParameter {
    fn to_json(&self) -> Value {
        json!({
            "name": self.name,
            "in": "query",
            "description": self.description,
            "schema": { "type": self.schema_type },
        })
    }
}
