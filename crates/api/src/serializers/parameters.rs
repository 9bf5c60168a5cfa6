//! Describes query parameters and headers for the OpenAPI document. These types are not used for
//! parsing, which happens in `request/`.
#![cfg(test)]
#![expect(
    dead_code,
    reason = "these types are only read by the macros that generate the OpenAPI document"
)]

use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::schemas::TtlOrKeep;

/// The key in the path, which is 1 to 255 characters of percent-encoded UTF-8.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct KeyInPath {
    /// The key. A slash may be sent literally or as `%2F`.
    #[param(min_length = 1, max_length = 255, pattern = r"^[^\x00]+$", example = "user:1")]
    key: String,
}

/// The key of a collection in the path.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct CollectionKeyInPath {
    /// The key of the collection. A slash may be sent literally or as `%2F`.
    #[param(min_length = 1, max_length = 255, pattern = r"^[^\x00]+$", example = "jobs")]
    key: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ElementsOptions {
    /// The maximum number of elements on the page. Values above 10,000 are reduced to that limit.
    /// A small set is returned whole.
    #[param(minimum = 1, default = 100, required = false, nullable = false)]
    limit: Option<usize>,
    /// The `next_cursor` from the previous page, or `@N` to skip the first N elements. After `@N`, a
    /// change of any collection can make the pages skip or repeat elements.
    #[param(required = false, nullable = false)]
    cursor: Option<String>,
    /// Set to true to start from the last element, such as the highest score or the newest stream
    /// entry. Send the same value for every page.
    #[param(default = false, required = false, nullable = false)]
    reverse: Option<bool>,
    /// Set to true to add a third string to each field of a hash that has a TTL. The string is the
    /// field's expiry time in Unix milliseconds.
    #[param(default = false, required = false, nullable = false)]
    field_ttls: Option<bool>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct RedisHeaders {
    /// Set to `base64` to encode each string in a result, except for the status `OK`. Only this
    /// form can carry bytes that are not valid UTF-8.
    #[param(rename = "Upstash-Encoding", pattern = "^base64$", required = false, nullable = false)]
    encoding: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct IdempotencyHeader {
    /// Makes the request safe to retry, because the server applies only one request with this key.
    /// It remembers the key for at least ten minutes, and for up to 24 hours. The key consists of
    /// visible ASCII characters.
    #[param(
        rename = "Idempotency-Key",
        min_length = 1,
        max_length = 255,
        pattern = "^[!-~]+$",
        required = false,
        nullable = false
    )]
    idempotency_key: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadOptions {
    /// Use `stale` to let this node serve the read from its local data, which may not include the
    /// latest writes.
    #[param(inline, required = false, nullable = false)]
    consistency: Option<Consistency>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PutParameters {
    /// The TTL in seconds, or `keep` to retain the current expiry. This parameter is only for a raw
    /// body, because a JSON body has its own `ttl` field.
    #[param(inline, required = false, nullable = false)]
    ttl: Option<TtlOrKeep>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadManyOptions {
    /// Use `stale` to let this node serve the read from its local data, which may not include the
    /// latest writes.
    #[param(inline, required = false, nullable = false)]
    consistency: Option<Consistency>,
    /// Use `false` to read each key as a GET would. Such reads use the Redis cache of PostgreSQL
    /// nodes and do not wait for range reads, but they can see only part of a concurrent batch.
    #[param(required = false, nullable = false, default = true)]
    snapshot: Option<bool>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Consistency {
    Linearizable,
    Stale,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RangeOptions {
    /// The first key of the range, inclusive.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    start: Option<String>,
    /// The last key of the range, inclusive.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    end: Option<String>,
    /// Return only keys that start with this prefix.
    #[param(required = false, nullable = false)]
    prefix: Option<String>,
    /// Return only keys that contain this exact substring. Each request scans a limited part of the
    /// range, so a page may be empty. Continue with `next_cursor` while `has_more` is true.
    #[param(required = false, nullable = false)]
    contains: Option<String>,
    /// Group keys like directories. Keys that continue past the first delimiter after the prefix
    /// are collapsed into one item of `prefixes`. A key that ends at that delimiter stays an entry.
    #[param(required = false, nullable = false)]
    delimiter: Option<String>,
    /// With `delimiter`, return only `prefixes` and omit the entries.
    #[param(required = false, nullable = false)]
    folders_only: Option<bool>,
    /// The maximum number of entries and prefixes on the page. The default is 10,000, and larger
    /// values are reduced to that limit.
    #[param(minimum = 1, example = 100, required = false, nullable = false)]
    limit: Option<usize>,
    /// The `next_cursor` from the previous page.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    cursor: Option<String>,
    /// Return keys in descending order.
    #[param(required = false, nullable = false)]
    reverse: Option<bool>,
    /// Return entries without their values. This parameter is ignored if you set `preview`.
    #[param(required = false, nullable = false)]
    keys_only: Option<bool>,
    /// Replace each value with its `size` and a `preview` of up to this many leading bytes. There
    /// is no preview for values of 64 KiB or more, or for values that change while the page is
    /// being read.
    #[param(minimum = 1, maximum = 1_024, required = false, nullable = false)]
    preview: Option<usize>,
    /// Return the number of entries instead of the entries. Each request counts up to 10,000, so
    /// continue with `next_cursor` while `has_more` is true.
    #[param(required = false, nullable = false)]
    count_only: Option<bool>,
    /// Use `stale` to let this node serve the read from its local data, which may not include the
    /// latest writes.
    #[param(inline, required = false, nullable = false)]
    consistency: Option<Consistency>,
    /// Also return the original names of the keys that are shortened Redis names.
    #[param(required = false, nullable = false)]
    redis_names: Option<bool>,
    /// Set to true to list a hash that has field TTLs as a collection instead of as a JSON object.
    /// The value of a small hash then has its `elements` with their expiry times. Read a large one
    /// from `/elements/`.
    #[param(required = false, nullable = false)]
    field_ttls: Option<bool>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ExportOptions {
    /// The first key of the range, inclusive.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    start: Option<String>,
    /// The last key of the range, inclusive.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    end: Option<String>,
    /// Export only keys that start with this prefix.
    #[param(required = false, nullable = false)]
    prefix: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeleteRangeOptions {
    /// Delete only keys that start with this prefix.
    #[param(min_length = 1, required = false, nullable = false)]
    prefix: Option<String>,
    /// The first key of the range, inclusive.
    #[param(
        min_length = 1,
        max_length = 255,
        pattern = r"^[^\x00]+$",
        required = false,
        nullable = false
    )]
    start: Option<String>,
    /// The last key of the range, inclusive.
    #[param(
        min_length = 1,
        max_length = 255,
        pattern = r"^[^\x00]+$",
        required = false,
        nullable = false
    )]
    end: Option<String>,
    /// The `next_cursor` from the previous response.
    #[param(
        min_length = 1,
        max_length = 255,
        pattern = r"^[^\x00]+$",
        required = false,
        nullable = false
    )]
    cursor: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ChangesOptions {
    /// The `next_cursor` from the previous response. If it is omitted, the feed starts at the
    /// current position, or with the existing entries if `initial` is true.
    #[param(required = false, nullable = false)]
    cursor: Option<String>,
    /// Start with all existing entries, reported as puts.
    #[param(required = false, nullable = false)]
    initial: Option<bool>,
    /// Return only changes to keys that start with this prefix.
    #[param(required = false, nullable = false)]
    prefix: Option<String>,
    /// The approximate maximum number of changes in one response. A batch is never split across
    /// responses.
    #[param(minimum = 1, default = 1_000, required = false, nullable = false)]
    limit: Option<usize>,
    /// The number of seconds to wait if there are no changes yet.
    #[param(minimum = 0, maximum = 50, default = 0, required = false, nullable = false)]
    wait: Option<u32>,
    /// Return changes without their values.
    #[param(required = false, nullable = false)]
    keys_only: Option<bool>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct ChangesHeaders {
    /// The ID of the last event received, after which the event stream resumes. Browsers send this
    /// header automatically.
    #[param(rename = "Last-Event-ID", required = false, nullable = false)]
    last_event_id: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct BackupOptions {
    /// The transfer rate in MiB per second, or 0 for no limit.
    #[param(minimum = 0, maximum = 1_000_000, default = 64, required = false, nullable = false)]
    rate_mb: Option<u32>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct ReadHeaders {
    /// Return 304 if the current ETag is in this list.
    #[param(rename = "If-None-Match", required = false, nullable = false)]
    if_none_match: Option<String>,
    /// Return 304 if the value has not been modified since this date. `If-None-Match` takes
    /// precedence.
    #[param(rename = "If-Modified-Since", required = false, nullable = false)]
    if_modified_since: Option<String>,
    /// Return 412 unless the current ETag is in this list.
    #[param(rename = "If-Match", required = false, nullable = false)]
    if_match: Option<String>,
    /// Return 412 if the value has been modified since this date. `If-Match` takes precedence.
    #[param(rename = "If-Unmodified-Since", required = false, nullable = false)]
    if_unmodified_since: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct WriteHeaders {
    /// Write only if the key has this ETag. With `*`, write only if the key exists.
    #[param(
        rename = "If-Match",
        pattern = r#"^(\*|(0|[1-9][0-9]{0,19})(-raw)?|(W/)?"(0|[1-9][0-9]{0,19})(-raw)?(--?(gzip|br|zstd|deflate))?")$"#,
        required = false,
        nullable = false
    )]
    if_match: Option<String>,
    /// Fail with 412 if the key exists. The value must be `*`.
    #[param(rename = "If-None-Match", pattern = r"^\*$", required = false, nullable = false)]
    if_none_match: Option<String>,
    /// Write only if the key has not been modified since this date, for example
    /// `Sun, 22 Nov 2026 21:00:00 GMT`. Dates have a resolution of one second, so use `If-Match`
    /// for an exact check.
    #[param(rename = "If-Unmodified-Since", required = false, nullable = false)]
    if_unmodified_since: Option<String>,
    /// Makes the request safe to retry, because the server applies only one request with this key.
    /// It remembers the key for at least ten minutes, and for up to 24 hours. The key consists of
    /// visible ASCII characters.
    #[param(
        rename = "Idempotency-Key",
        min_length = 1,
        max_length = 255,
        pattern = "^[!-~]+$",
        required = false,
        nullable = false
    )]
    idempotency_key: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct PreferHeader {
    /// Send `return=minimal` to omit the value from the response.
    #[param(rename = "Prefer", required = false, nullable = false)]
    prefer: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct BatchHeaders {
    /// Makes the request safe to retry, because the server applies only one request with this key.
    /// It remembers the key for at least ten minutes, and for up to 24 hours. The key consists of
    /// visible ASCII characters.
    #[param(
        rename = "Idempotency-Key",
        min_length = 1,
        max_length = 255,
        pattern = "^[!-~]+$",
        required = false,
        nullable = false
    )]
    idempotency_key: Option<String>,
    /// Send `return=minimal` to receive a summary instead of a result for each item.
    #[param(rename = "Prefer", required = false, nullable = false)]
    prefer: Option<String>,
    /// `kvstore undo` sends `true`. The batch then publishes no messages, and the server logs the
    /// keys that it replaces.
    #[param(rename = "KV-Undo", required = false, nullable = false)]
    undo: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct ImportHeader {
    /// An import sends `file` or `redis`. Its keys are not published as messages, and those from Redis
    /// do not protect database 0 from a flush.
    #[param(rename = "KV-Import", pattern = "^(file|redis)$", required = false, nullable = false)]
    import: Option<String>,
}

/// The path parameter of a static file.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct FileInPath {
    /// The name of a static file that the web pages load.
    #[param(inline, example = "icon.svg")]
    file: File,
}

/// The static files of the web pages. The data browser's files in `admin/` are not listed because
/// they change between versions.
#[derive(Serialize, ToSchema)]
pub(crate) enum File {
    #[serde(rename = "docs.js")]
    DocsJs,
    #[serde(rename = "icon.svg")]
    Icon,
    #[serde(rename = "index.js")]
    IndexJs,
    #[serde(rename = "pages.css")]
    PagesCss,
    #[serde(rename = "redoc.css")]
    RedocCss,
    #[serde(rename = "redoc.js")]
    RedocJs,
    #[serde(rename = "redoc.standalone.js")]
    Redoc,
    #[serde(rename = "schema.js")]
    SchemaJs,
    #[serde(rename = "swagger-ui-bundle.js")]
    SwaggerUi,
    #[serde(rename = "swagger-ui.css")]
    SwaggerUiCss,
}
