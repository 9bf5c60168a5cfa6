//! `GET /changes/` serves the change feed in commit order, either in pages with long polling or as
//! server-sent events.
//!
//! Both forms read pages from a `Watcher`, which holds the client's cursor. `Watcher::next` returns
//! an empty page if the wait ends without changes. It returns `None` only if the server is shutting
//! down or the client's token is no longer valid.

mod event_stream;
mod page_json;

use std::time::Duration;

use axum_core::extract::Request;
use http::{HeaderMap, Method, StatusCode};
use kvstore_service::{ChangesPage, ChangesQuery};
use kvstore_types::{ChangesCursor, Projection};

use self::{
    event_stream::event_stream_response,
    page_json::{change_elements, json_suffix},
};
use super::range_parameters::parse_limit;
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    limits::{CHANGES_DEFAULT, CHANGES_WAIT_SECONDS_MAX},
    problem::ApiProblem,
    request::{
        accept,
        query::{Query, bad_query},
    },
    response::{Response, headers},
    serializers::entry::array_body,
    state::RequestContext,
};

/// Watch for changes
///
/// Returns changes in commit order as soon as they are visible to reads. To start, send a request
/// without `cursor`, which returns a cursor for the current position. Then list the keys that you
/// want to watch, and continue from that cursor.
///
/// Each change is delivered at least once. A duplicate has the same type, key and revision. An
/// `expire` change is sent when the entry is removed and has the entry's own revision, so revisions
/// do not always increase. A response may be empty even though more changes follow, so always
/// continue from `next_cursor`.
///
/// By default, the server retains 24 hours or 256 MiB of changes, whichever is less, and an older
/// cursor gets 410. Of several Redis writes to one key in one commit, only the last is reported,
/// and changes to a large hash can be skipped.
///
/// With `initial=true`, the feed starts with all existing entries, reported as puts. When a
/// response contains `"current": true`, you have received every entry that existed when you
/// started. If you fall so far behind that the changes are no longer retained, the server sends all
/// entries again instead of returning 410. That response contains `"reset": true`, and you must
/// discard the entries that you received earlier.
///
/// With `Accept: text/event-stream`, the response is a stream of server-sent events. The data of
/// each event is one page of changes, and its ID is the cursor.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/changes/",
    tag = "values",
    params(parameters::ChangesOptions, parameters::ChangesHeaders),
    responses(
        (
            status = 200, description = "The changes after the cursor, and the next cursor", body = schemas::Changes, headers(("Vary")),
            examples(("initial" = (summary = "With `initial=true`: all existing entries and no \
                later changes", value = json!({
                "changes": [examples::with_field(examples::entry("user:1", "Ada", 1, 42), "type", "put")],
                "current": true,
                "next_cursor": "9ae16a3b2f90404f-5ca1ab1e-2a-0-1-1f40",
            }))), ("changes" = (summary = "A put and a delete", value = json!({
                "changes": [
                    examples::with_field(examples::entry("user:1", "Ada", 1, 42), "type", "put"),
                    { "type": "delete", "key": "user:2", "revision": 43 },
                ],
                "next_cursor": "9ae16a3b2f90404f-5ca1ab1e-2a-0-1-1f40",
            })))),
        ),
    ),
))]
pub(crate) async fn changes(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(
        request.uri().query(),
        &["cursor", "initial", "prefix", "limit", "wait", "keys_only"],
    )?;
    let is_stream = accept::prefers(request.headers(), "text", "event-stream");
    // A browser that reconnects repeats the original URL, so its last event ID overrides `cursor`.
    let resumed = if is_stream { last_event_id(request.headers()) } else { None };
    let after = resumed.or(query.non_empty("cursor")).map(parse_cursor).transpose()?;

    let wait = query.get("wait").map_or(Ok(Duration::ZERO), parse_wait)?;
    // HEAD is used by probes and returns no changes, so it does not wait.
    let wait = if request.method() == Method::HEAD { Duration::ZERO } else { wait };

    let from_beginning = query.flag("initial")?;
    let has_start = after.is_some() || from_beginning;
    let changes_query = ChangesQuery {
        after,
        from_beginning,
        prefix: query.non_empty("prefix").unwrap_or_default().into(),
        limit: query.get("limit").map_or(Ok(CHANGES_DEFAULT), parse_limit)?,
        projection: if query.flag("keys_only")? { Projection::Header } else { Projection::Full },
    };

    let will_wait = is_stream || !wait.is_zero();
    let mut watcher = api.session.watch(changes_query, will_wait).await?;
    if is_stream {
        // Read the first page before responding, so that an unusable cursor results in an error
        // status. A retryable error is left to the stream, which tries again.
        let first = match watcher.next(Duration::ZERO).await {
            Err(error) if error.is_retryable() => None,
            first => first?,
        };
        return Ok(event_stream_response(watcher, first));
    }

    // A request without a starting point only asks for the current cursor.
    let page = if has_start { watcher.next(wait).await? } else { None };
    let page = page.unwrap_or_else(|| ChangesPage::empty(watcher.cursor().clone()));
    Ok(page_response(page))
}

fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get("last-event-id")?.to_str().ok().filter(|id| !id.is_empty())
}

fn parse_cursor(text: &str) -> Result<ChangesCursor, ApiProblem> {
    text.parse().map_err(|_| {
        bad_query(
            "The change feed cursor is invalid. Send `next_cursor` unchanged, or omit `cursor` to \
             receive only new changes."
                .to_owned(),
        )
    })
}

fn parse_wait(text: &str) -> Result<Duration, ApiProblem> {
    let seconds = text.parse().ok().filter(|seconds| *seconds <= CHANGES_WAIT_SECONDS_MAX);
    seconds.map(Duration::from_secs).ok_or_else(|| {
        bad_query(format!(
            "wait must be an integer number of seconds up to {CHANGES_WAIT_SECONDS_MAX}."
        ))
    })
}

fn page_response(page: ChangesPage) -> Response {
    let end = json_suffix(&page);
    let body = array_body(
        b"{\"changes\":[".to_vec(),
        change_elements(page.events),
        end,
        page.reservations,
    );

    let mut response = headers::kv_json(StatusCode::OK, body);
    headers::no_store(response.headers_mut());
    response
}
