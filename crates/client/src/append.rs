//! Appends elements to a list, set, sorted set, stream or hash. `elements.rs` describes the JSON
//! form of an element.

use kvstore_types::{
    CollectionKind, Condition, Expiry, GroupRecord, IdempotencyKey, Key, Revision, Ttl,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{
    Client, ClientError,
    encoded::RequestBody,
    put::{http_date, with_conditions},
    response::AcceptedStatus,
    send::RetrySafety,
};

/// Options for [`Client::append_elements`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct AppendOptions {
    /// Inserts each element at the front of a list, as `LPUSH` does.
    pub at_front: bool,
    /// Deletes the key's current value and expiry in the same write.
    pub replace: bool,
    /// Raises the last ID of a stream after the elements have been added.
    pub last_id: Option<String>,
    /// The consumer groups to create or update in a stream.
    pub groups: Vec<GroupRecord>,
    /// The new expiry. By default, the expiry is unchanged.
    pub expiry: Expiry,
    /// An idempotency key, which makes retries safe. The client then retries automatically.
    pub idempotency: Option<IdempotencyKey>,
    /// The original Redis name, if the key is its shortened form, as exports contain it.
    pub redis_name: Option<String>,
    /// Appends to a hidden copy of the key, which this ID names, instead of the key. To write a
    /// large collection atomically, send its parts with the same ID and set `commit` on the last
    /// part.
    pub stage: Option<String>,
    /// Moves the hidden copy to the key. Unless `replace` is set, the key must not exist.
    pub commit: bool,
    /// The strings of one more element, which are sent as raw bytes instead of as JSON.
    pub attached: Option<Vec<Vec<u8>>>,
    /// The precondition that the key must satisfy. The response then has a revision.
    pub condition: Option<Condition>,
}

impl Default for AppendOptions {
    fn default() -> Self {
        Self {
            at_front: false,
            replace: false,
            last_id: None,
            groups: Vec::new(),
            expiry: Expiry::Keep,
            idempotency: None,
            redis_name: None,
            stage: None,
            commit: false,
            attached: None,
            condition: None,
        }
    }
}

/// The result of a successful append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppendResponse {
    /// The number of elements in the collection after the append.
    pub length: u64,
    /// Whether this is the replayed response to an earlier request with the same idempotency key.
    pub replayed: bool,
    /// The revision of the write, if the append had a condition and has changed something.
    pub revision: Option<Revision>,
}

#[derive(Deserialize)]
struct WireAppendResponse {
    length: u64,
    revision: Option<u64>,
}

impl Client {
    /// Atomically adds a JSON array of up to 10,000 elements to a collection, and creates the
    /// collection if the key does not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 409 means that the key holds a value of another type.
    pub async fn append_elements(
        &self,
        key: &Key,
        kind: CollectionKind,
        elements: &RawValue,
        options: &AppendOptions,
    ) -> Result<AppendResponse, ClientError> {
        let attachment = options.attached.as_deref().map(encode_attachment);
        let body =
            RequestBody::new(append_body(kind, elements, options).into(), attachment.as_deref());

        let url = self.address.elements(key, &[]);
        let idempotency = options.idempotency.as_ref();
        let response = self
            .send(RetrySafety::of(idempotency), AcceptedStatus::Success, || {
                with_conditions(body.add_to(self.post_values(&url)), None, idempotency)
            })
            .await?;

        response.check_key(key)?;
        let WireAppendResponse { length, revision } = response.json()?;
        Ok(AppendResponse {
            length,
            replayed: response.replayed(),
            revision: revision.map(Revision),
        })
    }
}

/// Concatenates strings, each preceded by its length as a big-endian `u32`.
fn encode_attachment(strings: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for string in strings {
        bytes.extend(u32::try_from(string.len()).unwrap_or(u32::MAX).to_be_bytes());
        bytes.extend(string);
    }
    bytes
}

fn append_body(kind: CollectionKind, elements: &RawValue, options: &AppendOptions) -> String {
    let mut fields = String::new();
    if options.at_front {
        fields.push_str(",\"front\":true");
    }
    if options.replace {
        fields.push_str(",\"replace\":true");
    }
    if options.commit {
        fields.push_str(",\"commit\":true");
    }

    push_string_field(&mut fields, "last_id", options.last_id.as_deref());
    push_string_field(&mut fields, "redis_name", options.redis_name.as_deref());
    push_string_field(&mut fields, "stage", options.stage.as_deref());
    if let Some(condition) = options.condition {
        let (name, text) = match condition {
            Condition::Revision(revision) => ("if_match", revision.to_string()),
            Condition::Present => ("if_match", "*".to_owned()),
            Condition::Absent => ("if_none_match", "*".to_owned()),
            // The server rejects this field, which is safer than dropping the condition.
            Condition::UnmodifiedSince(time) => ("if_unmodified_since", http_date(time)),
        };
        push_string_field(&mut fields, name, Some(&text));
    }
    if !options.groups.is_empty() {
        fields.push_str(&format!(",\"groups\":{}", serde_json::json!(options.groups)));
    }
    if let Expiry::Set(ttl) = options.expiry {
        fields.push_str(&expiry_field(ttl));
    }

    format!("{{\"type\":\"{}\"{fields},\"elements\":{}}}", kind.name(), elements.get())
}

/// Appends a comma and a JSON field, unless `text` is `None`.
fn push_string_field(fields: &mut String, name: &str, text: Option<&str>) {
    if let Some(text) = text {
        fields.push_str(&format!(",\"{name}\":{}", serde_json::Value::from(text)));
    }
}

/// Returns a comma and the JSON field that sets the expiry, or that clears it if `ttl` is `None`.
fn expiry_field(ttl: Option<Ttl>) -> String {
    if let Some(deadline) = ttl.and_then(Ttl::deadline)
        && let Ok(deadline) = jiff::Timestamp::from_microsecond(deadline.as_micros())
    {
        return format!(",\"expires_at\":\"{deadline}\"");
    }

    let seconds = serde_json::Value::from(ttl.map(Ttl::as_seconds));
    format!(",\"ttl\":{seconds}")
}
