//! Recognizes the output of other tools that is a valid map of keys to values, but whose fields are
//! probably not the entries that the user wants. It may still be such a map, so it causes no error.

use crate::json::RawFields;

/// The fields that identify each kind of object, its highest number of fields, and its description.
const ENVELOPES: [(&[&str], usize, &str); 16] = [
    (&["action", "node"], 3, "an etcd v2 listing"),
    (&["lease_duration", "data"], 12, "a response from Vault"),
    (&["apiVersion", "kind"], 8, "a Kubernetes resource"),
    (&["success", "errors", "result"], 5, "a response from Cloudflare's API"),
    (&["took", "hits"], 8, "a response from Elasticsearch"),
    (&["ARN", "SecretString"], 8, "a secret from AWS Secrets Manager"),
    (&["cache", "lastExpire"], 2, "a Keyv file"),
    (&["__collections__"], 1, "a Firestore export"),
    (&["Item"], 2, "a DynamoDB item"),
    (&["result"], 1, "an API response"),
    (&["data"], 1, "an API response"),
    (&["error"], 4, "an error response"),
    (&["errors"], 2, "an error response"),
    (&["errorCode", "message"], 4, "an error response"),
    (&["code", "message"], 3, "an error response"),
    (&["title", "status", "detail"], 8, "an error response"),
];

#[derive(Debug, Default)]
pub(super) struct MapShape {
    fields: usize,
    /// The number of identifying fields that were found for each of [`ENVELOPES`].
    envelope_fields: [usize; ENVELOPES.len()],
    wrappers: usize,
    /// Tools write null for a key that does not exist.
    nulls: usize,
}

impl MapShape {
    pub(super) fn record_name(&mut self, name: &str) {
        self.fields += 1;
        for ((names, fields_max, _), found) in ENVELOPES.iter().zip(&mut self.envelope_fields) {
            *found += usize::from(self.fields <= *fields_max && names.contains(&name));
        }
    }

    pub(super) fn record_value(&mut self, json: &str) {
        let has_value =
            |fields: RawFields<'_>| fields.get("value").or(fields.get("Value")).is_some();
        // After the first ordinary value, the others need not be parsed.
        if self.wrappers + self.nulls + 1 == self.fields {
            self.nulls += usize::from(json == "null");
            self.wrappers += usize::from(RawFields::parse(json).is_some_and(has_value));
        }
    }

    /// Returns a warning if the map resembles something else. `rows_field` is its array of objects.
    pub(super) fn warning(&self, rows_field: Option<&str>) -> Option<String> {
        let envelope =
            ENVELOPES.iter().zip(self.envelope_fields).find(|((names, fields_max, _), found)| {
                *found == names.len() && self.fields <= *fields_max
            });
        let problem = if let Some(name) = rows_field.filter(|_| self.fields == 1) {
            format!(
                "all rows in {name:?} become a single entry; specify their key field, for example \
                 --key id"
            )
        } else if let Some(((.., name), _)) = envelope {
            format!(
                "the input looks like {name}, but each of its top-level fields becomes an entry; \
                 check the input and extract its keys and values"
            )
        } else if self.wrappers > 0 && self.wrappers + self.nulls == self.fields {
            "every value is wrapped in an object, as in the output of `wrangler kv bulk get`, and \
             the import keeps these wrappers; remove them, for example with \
             `jq 'map_values(.value)'`"
                .to_owned()
        } else {
            return None;
        };

        Some(format!("{problem}, or use --format map if this is intended"))
    }
}
