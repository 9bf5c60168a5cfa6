//! `GET /changes/` serves the change feed in commit order, either in pages with long polling or as
//! server-sent events.
//!
//! Both forms read pages from a `Watcher`, which holds the client's cursor. `Watcher::next` returns
//! an empty page if the wait ends without changes. It returns `None` only if the server is shutting
//! down or the client's token is no longer valid, and that ends an event stream.

use std::time::Duration;

use axum_core::{body::Body, extract::Request};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use kvstore_service::{ChangesPage, ChangesQuery, Watcher};
use kvstore_types::{ChangeEvent, ChangesCursor, Key, Projection, Revision};

use super::read_range::parse_limit;
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    extensions::EndlessStream,
    limits::{CHANGES_DEFAULT, CHANGES_WAIT_SECONDS_MAX, EVENTS_IDLE_SECONDS_MAX},
    problem::ApiProblem,
    request::{
        accept,
        query::{Query, bad_query},
    },
    response::{Response, headers},
    serializers::entry::{ArrayElement, array_body, write_escaped},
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
        // status. A retryable error is left to the stream, which retries in `next_page`.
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

fn event_stream_response(watcher: Watcher, first: Option<ChangesPage>) -> Response {
    let mut response = headers::kv(StatusCode::OK, Body::from_stream(events(watcher, first)));
    response.extensions_mut().insert(EndlessStream);

    let headers = response.headers_mut();
    // `no-transform` prevents a compressing proxy from delaying events until its buffer is full.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    // This header stops nginx from buffering the events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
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

fn parse_cursor(text: &str) -> Result<ChangesCursor, ApiProblem> {
    text.parse().map_err(|_| {
        bad_query(
            "The change feed cursor is invalid. Send `next_cursor` unchanged, or omit `cursor` to \
             receive only new changes."
                .to_owned(),
        )
    })
}

fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get("last-event-id")?.to_str().ok().filter(|id| !id.is_empty())
}

fn parse_wait(text: &str) -> Result<Duration, ApiProblem> {
    let seconds = text.parse().ok().filter(|seconds| *seconds <= CHANGES_WAIT_SECONDS_MAX);
    seconds.map(Duration::from_secs).ok_or_else(|| {
        bad_query(format!(
            "wait must be an integer number of seconds up to {CHANGES_WAIT_SECONDS_MAX}."
        ))
    })
}

fn change_elements(events: Vec<ChangeEvent>) -> Vec<ArrayElement> {
    let change_elements = events.into_iter().map(|event| match event {
        ChangeEvent::Put(entry) => ArrayElement::Put(entry),
        ChangeEvent::Deleted { key, revision } => {
            ArrayElement::Json(removal_json("delete", &key, revision))
        }
        ChangeEvent::Expired { key, revision } => {
            ArrayElement::Json(removal_json("expire", &key, revision))
        }
    });
    change_elements.collect()
}

fn removal_json(kind: &str, key: &Key, revision: Revision) -> Vec<u8> {
    let mut out = format!("{{\"type\":\"{kind}\",\"key\":\"").into_bytes();
    write_escaped(&mut out, key.as_str());
    out.extend_from_slice(format!("\",\"revision\":{revision}}}").as_bytes());
    out
}

/// Returns the JSON that follows the array of changes.
fn json_suffix(page: &ChangesPage) -> Vec<u8> {
    let current = if page.is_current { ",\"current\":true" } else { "" };
    let reset = if page.is_reset { ",\"reset\":true" } else { "" };
    format!("]{current}{reset},\"next_cursor\":\"{}\"}}", page.next).into_bytes()
}

/// Streams server-sent events until the server shuts down or the changes cannot be read. If no
/// changes match for a while, an event without data advances the client's cursor and keeps the
/// connection alive.
fn events(
    watcher: Watcher,
    first: Option<ChangesPage>,
) -> impl Stream<Item = Result<Bytes, axum_core::Error>> {
    let pages = stream::unfold((watcher, first), |(mut watcher, ready)| async move {
        let page = match ready {
            Some(page) => page,
            None => next_page(&mut watcher).await?,
        };
        Some((event(page), (watcher, None)))
    });
    pages.flatten()
}

/// How long an event stream waits after a retryable error. This prevents a busy loop if every read
/// from the store fails immediately.
const STREAM_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Waits for the next page. A retryable error, such as an exhausted memory budget, produces an
/// empty page instead of ending the stream. Otherwise, the client could get a 503 when it
/// reconnects, and browsers do not try again after a 503.
async fn next_page(watcher: &mut Watcher) -> Option<ChangesPage> {
    match watcher.next(Duration::from_secs(EVENTS_IDLE_SECONDS_MAX)).await {
        Ok(page) => page,
        Err(error) if error.is_retryable() => {
            tokio::time::sleep(STREAM_RETRY_DELAY).await;
            Some(ChangesPage::empty(watcher.cursor().clone()))
        }
        Err(error) => {
            tracing::warn!(%error, "change stream closed after an error");
            None
        }
    }
}

/// A placeholder for the line breaks that separate the fields of a server-sent event. It
/// distinguishes them from line breaks in the JSON data, and `translate_line_break` replaces it
/// before the event is sent. This byte cannot occur in JSON.
const LINE_END: char = '\0';

/// Serializes a page as `id: CURSOR`, `data: JSON` and an empty line. A page without updates has no
/// `data` line.
fn event(page: ChangesPage) -> impl Stream<Item = Result<Bytes, axum_core::Error>> {
    let id = format!("id: {}{LINE_END}", page.next);
    let body = if page.has_updates {
        // An empty line ends the event.
        let end = [json_suffix(&page), vec![LINE_END as u8; 2]].concat();
        array_body(
            format!("{id}data: {{\"changes\":[").into_bytes(),
            change_elements(page.events),
            end,
            page.reservations,
        )
    } else {
        Body::from(format!("{id}{LINE_END}"))
    };

    body.into_data_stream()
        .map(|chunk| chunk.map(|chunk| chunk.iter().map(translate_line_break).collect()))
}

/// Replaces line breaks in the JSON with spaces, because they would end the event's data. This is
/// safe because they can only occur between tokens. Also converts `LINE_END` into a real line
/// break.
const fn translate_line_break(byte: &u8) -> u8 {
    match *byte {
        b'\n' | b'\r' => b' ',
        byte if byte == LINE_END as u8 => b'\n',
        byte => byte,
    }
}
