//! `GET /usage/` reports the space that keys use, one page of keys per request.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::UsageTotals;
use serde::Serialize;

use super::{
    json_documents::{format_timestamp, json_response},
    range_parameters::key_parameter,
};
use crate::{
    problem::ApiProblem, request::query::Query, response::Response, state::RequestContext,
};

/// The space that one page of keys uses.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct UsagePage {
    /// The number of keys, including those that are in no folder.
    keys: u64,
    /// The uncompressed size of the keys and their values or elements.
    bytes: u64,
    /// The number of keys that never expire.
    keys_without_ttl: u64,
    /// The folders in key order. The last one may continue on the next page.
    folders: Vec<FolderUsage>,
    /// The ten keys with the most bytes.
    largest: Vec<KeyUsage>,
    /// The ten longest collections of each type, with the longest first.
    longest: Vec<KeyUsage>,
    /// The most recently changed lists, sorted sets and streams that have at least 100 elements or
    /// pending entries. There are up to ten of each type, with the latest change first.
    active: Vec<KeyUsage>,
    /// Whether more keys may follow.
    has_more: bool,
    /// The cursor of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_cursor: Option<String>,
}

/// The part of a folder that is on this page.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct FolderUsage {
    /// The prefix of the folder's keys, including the delimiter.
    prefix: String,
    /// The number of keys.
    keys: u64,
    /// The uncompressed size of the keys and their values or elements.
    bytes: u64,
    /// The number of keys that never expire.
    keys_without_ttl: u64,
}

impl FolderUsage {
    fn new(prefix: String, totals: UsageTotals) -> Self {
        let UsageTotals { keys, bytes, keys_without_ttl, .. } = totals;
        Self { prefix, keys, bytes, keys_without_ttl }
    }
}

/// The size of one key.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct KeyUsage {
    /// The key.
    key: String,
    /// `string`, `json`, `list`, `set`, `zset`, `stream` or `hash`. A small hash is `json`.
    r#type: &'static str,
    /// The uncompressed size of the key and its value, or its elements and consumer groups.
    bytes: u64,
    /// The number of elements of a collection.
    length: Option<u64>,
    /// The number of unacknowledged entries of a stream that has consumer groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<u64>,
    /// The time of the last change, in UTC with six fractional digits. Only `active` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    updated_at: Option<String>,
}

impl KeyUsage {
    fn new(usage: kvstore_service::KeyUsage) -> Self {
        Self {
            key: usage.key.as_str().into(),
            r#type: usage.type_name,
            bytes: usage.bytes,
            length: usage.length,
            pending: usage.pending,
            updated_at: None,
        }
    }

    fn with_update_time(usage: kvstore_service::KeyUsage) -> Self {
        Self { updated_at: Some(format_timestamp(usage.updated_at)), ..Self::new(usage) }
    }
}

impl From<kvstore_service::UsagePage> for UsagePage {
    fn from(page: kvstore_service::UsagePage) -> Self {
        let folders =
            page.folders.into_iter().map(|(prefix, totals)| FolderUsage::new(prefix, totals));
        Self {
            keys: page.totals.keys,
            bytes: page.totals.bytes,
            keys_without_ttl: page.totals.keys_without_ttl,
            folders: folders.collect(),
            largest: page.largest.into_iter().map(KeyUsage::new).collect(),
            longest: page.longest.into_iter().map(KeyUsage::new).collect(),
            active: page.active.into_iter().map(KeyUsage::with_update_time).collect(),
            has_more: page.next.is_some(),
            next_cursor: page.next.map(|key| key.as_str().into()),
        }
    }
}

/// Measure the space that keys use
///
/// Measures up to 10,000 keys without reading large values. While `has_more` is true, send the request
/// again with `next_cursor` as the cursor, and add up the results. Keys that the token may not read
/// are left out.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/usage/",
    tag = "operation",
    params(
        ("prefix" = Option<String>, Query, nullable = false, description = "Measure only keys that start with this prefix."),
        ("delimiter" = Option<String>, Query, nullable = false, description = "The text that ends a folder's name. By default, both `:` and `/` do."),
        ("cursor" = Option<String>, Query, nullable = false, max_length = 255, pattern = r"^[^\x00]*$", description = "The `next_cursor` from the previous response."),
    ),
    responses((status = 200, description = "The space that one page of keys uses", body = UsagePage, examples(
        ("upload" = (summary = "A store with one key", value = json!({
            "keys": 1, "bytes": 4104, "keys_without_ttl": 1,
            "folders": [{ "prefix": "upload:", "keys": 1, "bytes": 4104, "keys_without_ttl": 1 }],
            "largest": [{ "key": "upload:1", "type": "string", "bytes": 4104, "length": null }],
            "longest": [], "active": [], "has_more": false
        }))),
    ))),
))]
pub(crate) async fn read_usage(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(request.uri().query(), &["prefix", "delimiter", "cursor"])?;
    let prefix = query.get("prefix").unwrap_or_default();
    let cursor = key_parameter(&query, "cursor")?;

    let page = api.session.usage(prefix, query.non_empty("delimiter"), cursor).await?;
    Ok(json_response(StatusCode::OK, &UsagePage::from(page)))
}
