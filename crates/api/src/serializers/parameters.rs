//! The parameters and headers that the OpenAPI document shows. They describe; `request/` parses what comes in.

#![expect(dead_code, reason = "read by the macros that build the document")]

use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::schemas::TtlOrKeep;

/// The key in the path: percent-encoded UTF-8, 1 to 255 characters.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct KeyInPath {
    /// The key. A slash may be sent raw or as %2F.
    #[param(min_length = 1, max_length = 255, pattern = r"^[^\x00]+$", example = "user:1")]
    key: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ReadOptions {
    /// `stale` may be served from what this node has applied.
    #[param(inline, required = false, nullable = false)]
    consistency: Option<Consistency>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct PutOptions {
    /// Where the body is the value: seconds to live, or `keep` for the expiry that is there.
    #[param(inline, required = false, nullable = false)]
    ttl: Option<TtlOrKeep>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ConsistencyOption {
    /// `stale` may be served from what this node has applied.
    #[param(inline, required = false, nullable = false)]
    consistency: Option<Consistency>,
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
    /// The first key, inclusive.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    start: Option<String>,
    /// The last key, inclusive.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    end: Option<String>,
    /// Only keys that begin with this.
    #[param(required = false, nullable = false)]
    prefix: Option<String>,
    /// Only keys that contain this, character by character. Each page searches a bounded part of the range, and may be empty: go on with
    /// `next_cursor` while `has_more` is true.
    #[param(required = false, nullable = false)]
    contains: Option<String>,
    /// Keys that go on past the next delimiter after the prefix are one line of `prefixes`, as in a folder.
    #[param(required = false, nullable = false)]
    delimiter: Option<String>,
    /// With `delimiter`: `prefixes` alone, without the entries beside them.
    #[param(required = false, nullable = false)]
    folders_only: Option<bool>,
    /// Lines on the page: 10,000 unless another number is given, and at most.
    #[param(minimum = 1, example = 100, required = false, nullable = false)]
    limit: Option<usize>,
    /// `next_cursor` of the page before.
    #[param(max_length = 255, pattern = r"^[^\x00]*$", required = false, nullable = false)]
    cursor: Option<String>,
    /// From the greatest key down.
    #[param(required = false, nullable = false)]
    reverse: Option<bool>,
    /// Entries without their values.
    #[param(required = false, nullable = false)]
    keys_only: Option<bool>,
    /// In the place of each value its `size`, and up to this many of its first bytes as `preview`. Values of 64 KiB or more have no preview,
    /// nor has one that is changed while the page is read.
    #[param(minimum = 1, maximum = 1_024, required = false, nullable = false)]
    preview: Option<usize>,
    /// Counts entries and leaves them out: up to 10,000 with each request, so go on with `next_cursor` while `has_more` is true.
    #[param(required = false, nullable = false)]
    count_only: Option<bool>,
    /// `stale` may be served from what this node has applied.
    #[param(inline, required = false, nullable = false)]
    consistency: Option<Consistency>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeleteRangeOptions {
    /// Only keys that begin with this.
    #[param(min_length = 1, required = false, nullable = false)]
    prefix: Option<String>,
    /// The first key, inclusive.
    #[param(
        min_length = 1,
        max_length = 255,
        pattern = r"^[^\x00]+$",
        required = false,
        nullable = false
    )]
    start: Option<String>,
    /// The last key, inclusive.
    #[param(
        min_length = 1,
        max_length = 255,
        pattern = r"^[^\x00]+$",
        required = false,
        nullable = false
    )]
    end: Option<String>,
    /// `next_cursor` of the answer before.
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
    /// `next_cursor` of the answer before. Without it the answer is the cursor of now, or the beginning.
    #[param(required = false, nullable = false)]
    cursor: Option<String>,
    /// Begin with the entries that are there, as puts.
    #[param(required = false, nullable = false)]
    initial: Option<bool>,
    /// Only keys that begin with this.
    #[param(required = false, nullable = false)]
    prefix: Option<String>,
    /// Changes in one answer, about: it ends with a whole batch.
    #[param(minimum = 1, default = 1_000, required = false, nullable = false)]
    limit: Option<usize>,
    /// Seconds to wait where there is no change yet.
    #[param(minimum = 0, maximum = 50, default = 0, required = false, nullable = false)]
    wait: Option<u32>,
    /// Entries without their values.
    #[param(required = false, nullable = false)]
    keys_only: Option<bool>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct ChangesHeaders {
    /// The id of the last event that came, with which a stream of events goes on. Browsers send it by themselves.
    #[param(rename = "Last-Event-ID", required = false, nullable = false)]
    last_event_id: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct BackupOptions {
    /// How fast it is sent, in MiB per second; 0 for as fast as it can be.
    #[param(minimum = 0, maximum = 1_000_000, default = 64, required = false, nullable = false)]
    rate_mb: Option<u32>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct ReadHeaders {
    /// 304 where one of these ETags is the current one.
    #[param(rename = "If-None-Match", required = false, nullable = false)]
    if_none_match: Option<String>,
    /// 304 where the value was not written after this date. `If-None-Match` goes before it.
    #[param(rename = "If-Modified-Since", required = false, nullable = false)]
    if_modified_since: Option<String>,
    /// 412 unless one of these ETags is the current one.
    #[param(rename = "If-Match", required = false, nullable = false)]
    if_match: Option<String>,
    /// 412 where the value was written after this date. `If-Match` goes before it.
    #[param(rename = "If-Unmodified-Since", required = false, nullable = false)]
    if_unmodified_since: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct WriteHeaders {
    /// Write only where the key has this ETag, or with `*` where it exists.
    #[param(
        rename = "If-Match",
        pattern = r#"^(\*|(0|[1-9][0-9]{0,19})(-raw)?|(W/)?"(0|[1-9][0-9]{0,19})(-raw)?(--?(gzip|br|zstd|deflate))?")$"#,
        required = false,
        nullable = false
    )]
    if_match: Option<String>,
    /// Only `*`: write only where the key is absent.
    #[param(rename = "If-None-Match", pattern = r"^\*$", required = false, nullable = false)]
    if_none_match: Option<String>,
    /// Write only where the key was not written after this date, like `Sun, 22 Nov 2026 21:00:00 GMT`. An ETag is exact, a second is not.
    #[param(rename = "If-Unmodified-Since", required = false, nullable = false)]
    if_unmodified_since: Option<String>,
    /// A repeat under the same key gets the first answer again.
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
    /// `return=minimal` for an answer without the value.
    #[param(rename = "Prefer", required = false, nullable = false)]
    prefer: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
pub(crate) struct BatchHeaders {
    /// A repeat under the same key gets the first answer again.
    #[param(
        rename = "Idempotency-Key",
        min_length = 1,
        max_length = 255,
        pattern = "^[!-~]+$",
        required = false,
        nullable = false
    )]
    idempotency_key: Option<String>,
    /// `return=minimal` for a short answer.
    #[param(rename = "Prefer", required = false, nullable = false)]
    prefer: Option<String>,
}
