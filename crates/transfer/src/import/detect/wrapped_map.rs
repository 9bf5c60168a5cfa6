//! Recognizes the output of other tools that is a valid map of keys to values, but whose fields are
//! probably not the entries that the user wants. The import stores such a map only on request.
//!
//! An *envelope* is an object around all the data, such as `{"data": {"a": 1}}`. A *wrapper* is an
//! object around one value, as in `{"a": {"value": 1}}`. For each field of the map, the caller
//! calls `record_name` and then, unless the value is an array, `record_value`.

use crate::json::RawFields;

/// A kind of object that another tool wraps around its data.
struct Envelope {
    /// The fields that identify the object.
    names: &'static [&'static str],
    /// An object with more fields than this is not taken for this envelope.
    fields_max: usize,
    description: &'static str,
}

const ENVELOPES: [Envelope; 16] = [
    Envelope { names: &["action", "node"], fields_max: 3, description: "an etcd v2 listing" },
    Envelope {
        names: &["lease_duration", "data"],
        fields_max: 12,
        description: "a response from Vault",
    },
    Envelope {
        names: &["apiVersion", "kind"],
        fields_max: 8,
        description: "a Kubernetes resource",
    },
    Envelope {
        names: &["success", "errors", "result"],
        fields_max: 5,
        description: "a response from Cloudflare's API",
    },
    Envelope {
        names: &["took", "hits"],
        fields_max: 8,
        description: "a response from Elasticsearch",
    },
    Envelope {
        names: &["ARN", "SecretString"],
        fields_max: 8,
        description: "a secret from AWS Secrets Manager",
    },
    Envelope { names: &["cache", "lastExpire"], fields_max: 2, description: "a Keyv file" },
    Envelope { names: &["__collections__"], fields_max: 1, description: "a Firestore export" },
    Envelope { names: &["Item"], fields_max: 2, description: "a DynamoDB item" },
    Envelope { names: &["result"], fields_max: 1, description: "an API response" },
    Envelope { names: &["data"], fields_max: 1, description: "an API response" },
    Envelope { names: &["error"], fields_max: 4, description: "an error response" },
    Envelope { names: &["errors"], fields_max: 2, description: "an error response" },
    Envelope { names: &["errorCode", "message"], fields_max: 4, description: "an error response" },
    Envelope { names: &["code", "message"], fields_max: 3, description: "an error response" },
    Envelope {
        names: &["title", "status", "detail"],
        fields_max: 8,
        description: "an error response",
    },
];

#[derive(Debug, Default)]
pub(super) struct MapShape {
    fields: usize,
    /// The number of identifying fields that were found for each of [`ENVELOPES`].
    envelope_fields: [usize; ENVELOPES.len()],
    /// The number of values for which [`is_wrapper`] holds.
    wrappers: usize,
    /// Tools write null for a key that does not exist.
    nulls: usize,
}

impl MapShape {
    pub(super) fn record_name(&mut self, name: &str) {
        self.fields += 1;
        for (envelope, found) in ENVELOPES.iter().zip(&mut self.envelope_fields) {
            if self.fields > envelope.fields_max {
                continue;
            }
            if envelope.names.contains(&name) {
                *found += 1;
            }
        }
    }

    pub(super) fn record_value(&mut self, json: &str) {
        // One value that is neither a wrapper nor null rules out the message about wrappers, so
        // later values need not be parsed.
        let earlier_fields = self.fields - 1;
        if self.wrappers + self.nulls != earlier_fields {
            return;
        }

        if json == "null" {
            self.nulls += 1;
        } else if is_wrapper(json) {
            self.wrappers += 1;
        }
    }

    /// Returns a message if the map resembles something else. `rows_field` is its array of objects.
    pub(super) fn ambiguity(&self, rows_field: Option<&str>) -> Option<String> {
        let all_values_are_wrapped = self.wrappers > 0 && self.wrappers + self.nulls == self.fields;

        let problem = if self.fields == 1
            && let Some(name) = rows_field
        {
            format!(
                "all rows in {name:?} would become a single entry; specify their key field, \
                 for example --key id"
            )
        } else if let Some(name) = self.envelope_description() {
            format!(
                "the input looks like {name}, but each of its top-level fields would become an \
                 entry; check the input and extract its keys and values"
            )
        } else if all_values_are_wrapped {
            "every value is wrapped in an object, as in the output of `wrangler kv bulk get`, and \
             the import would keep these wrappers; remove them, for example with \
             `jq 'map_values(.value)'`"
                .to_owned()
        } else {
            return None;
        };

        Some(format!("{problem}, or use --format map if this is intended"))
    }

    /// Describes the first envelope that the object matches.
    fn envelope_description(&self) -> Option<&'static str> {
        for (envelope, found) in ENVELOPES.iter().zip(self.envelope_fields) {
            let has_all_names = found == envelope.names.len();
            if has_all_names && self.fields <= envelope.fields_max {
                return Some(envelope.description);
            }
        }
        None
    }
}

/// Returns whether a JSON value is an object that has the actual value in one of its fields.
fn is_wrapper(json: &str) -> bool {
    RawFields::parse(json)
        .is_some_and(|fields| fields.get("value").or(fields.get("Value")).is_some())
}
