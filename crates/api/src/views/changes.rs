//! `GET /changes/`: what is written, in the order of commits: a page at a time with long polling, or as server-sent events.

use std::time::Duration;

use axum::{body::Body, extract::Request};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use kvstore_service::{ChangesPage, ChangesQuery, Watcher};
use kvstore_types::{ChangeEvent, ChangesCursor, Key, Projection, Revision};

use super::read_range::limit;
use crate::{
    extensions::EndlessStream,
    limits::{CHANGES_DEFAULT, CHANGES_WAIT_SECONDS_MAX, EVENTS_IDLE_SECONDS_MAX},
    problem::Problem,
    request::{
        accept,
        query::{Query, bad_query},
    },
    response::{Response, headers},
    serializers::{
        entry::{ArrayElement, array_body, write_escaped},
        examples, parameters, schemas,
    },
    state::Api,
};

/// Follow what is written
///
/// Changes come in the order of their commits, as soon as reads show them. Without `cursor` the answer is the place of now: take it, list
/// the keys that you want to follow, and read on from it. Each change comes at least once; a repeat has the same type, key and revision.
/// An `expire` comes when the entry is removed, with the revision that the entry had, so revisions do not always grow.
/// An answer without changes may come before the last one was looked at, and moves the cursor on: read on from it.
///
/// With `initial=true` the entries that are there come first, as puts. Once the answer says `"current": true`, the reader knows all that there
/// was when it asked. Where it was away for so long that changes are not kept any more, the entries come anew in place of 410: `"reset": true`
/// says that those known before do not count.
///
/// With `Accept: text/event-stream` the answer goes on: each event's data is such a page, and its id the cursor.
#[utoipa::path(
    get,
    path = "/kv-store/v1/changes/",
    tag = "values",
    params(parameters::ChangesOptions, parameters::ChangesHeaders),
    responses(
        (
            status = 200, description = "The changes after the cursor, and the next cursor", body = schemas::Changes, headers(("Vary")),
            examples(("initial" = (summary = "With `initial=true`: all entries, and no change since", value = json!({
                "changes": [examples::with(examples::entry("user:1", "Ada", 1, 42), "type", "put")],
                "current": true,
                "next_cursor": "9ae16a3b2f90404f-5ca1ab1e-2a-0-1-1f40",
            }))), ("changes" = (summary = "A put and a delete", value = json!({
                "changes": [
                    examples::with(examples::entry("user:1", "Ada", 1, 42), "type", "put"),
                    { "type": "delete", "key": "user:2", "revision": 43 },
                ],
                "next_cursor": "9ae16a3b2f90404f-5ca1ab1e-2a-0-1-1f40",
            })))),
        ),
    ),
)]
pub(crate) async fn changes(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let query = Query::parse(
        request.uri().query(),
        &["cursor", "initial", "prefix", "limit", "wait", "keys_only"],
    )?;
    let is_stream = accept::prefers(request.headers(), "text", "event-stream");
    let resumed = if is_stream { last_event_id(request.headers()) } else { None };
    let after = resumed.or(query.non_empty("cursor")).map(parse_cursor).transpose()?;
    let wait = query.get("wait").map_or(Ok(Duration::ZERO), wait)?;
    // HEAD is for probes, which get no change.
    let wait = if request.method() == Method::HEAD { Duration::ZERO } else { wait };
    let from_beginning = query.flag("initial")?;
    let has_start = after.is_some() || from_beginning;
    let query = ChangesQuery {
        after,
        from_beginning,
        prefix: query.non_empty("prefix").unwrap_or_default().into(),
        limit: query.get("limit").map_or(Ok(CHANGES_DEFAULT), limit)?,
        projection: if query.flag("keys_only")? { Projection::Header } else { Projection::Full },
    };
    let mut watcher = api.service.watch(query, is_stream || !wait.is_zero())?;
    if is_stream {
        // Whether the cursor can be served is said by the status.
        let first = match watcher.next(Duration::ZERO).await {
            Err(error) if error.is_retryable() => None,
            first => first?,
        };
        let mut response = headers::kv(StatusCode::OK, Body::from_stream(events(watcher, first)));
        response.extensions_mut().insert(EndlessStream);
        // A proxy that compresses would hold events back until its buffer is full.
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        // Or nginx would collect events before it passes them on.
        response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
        return Ok(response);
    }
    let page = if has_start { watcher.next(wait).await? } else { None };
    let page = page.unwrap_or_else(|| ChangesPage::empty(watcher.cursor().clone()));
    let end = end(&page);
    let body = array_body(
        b"{\"changes\":[".to_vec(),
        change_elements(page.events),
        end,
        page.reservations,
    );
    let mut response = headers::kv_json(StatusCode::OK, body);
    headers::no_store(response.headers_mut());
    Ok(response)
}

fn parse_cursor(text: &str) -> Result<ChangesCursor, Problem> {
    text.parse().map_err(|_| {
        bad_query("cursor is not one of a change feed; send `next_cursor` as it came, or leave it out to begin with now.".to_owned())
    })
}

fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get("last-event-id")?.to_str().ok().filter(|id| !id.is_empty())
}

fn wait(text: &str) -> Result<Duration, Problem> {
    let seconds = text.parse().ok().filter(|seconds| *seconds <= CHANGES_WAIT_SECONDS_MAX);
    seconds.map(Duration::from_secs).ok_or_else(|| {
        bad_query(format!("wait is a whole number of seconds, up to {CHANGES_WAIT_SECONDS_MAX}."))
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

/// What follows the changes.
fn end(page: &ChangesPage) -> Vec<u8> {
    let current = if page.is_current { ",\"current\":true" } else { "" };
    let reset = if page.is_reset { ",\"reset\":true" } else { "" };
    format!("]{current}{reset},\"next_cursor\":\"{}\"}}", page.next).into_bytes()
}

/// Server-sent events, until the server stops or the changes can't be read. Where nothing matches for a while, an event without data moves
/// the client's cursor on, and keeps the connection.
fn events(
    watcher: Watcher,
    first: Option<ChangesPage>,
) -> impl Stream<Item = Result<Bytes, axum::Error>> {
    let pages = stream::unfold((watcher, first), |(mut watcher, ready)| async move {
        let page = match ready {
            Some(page) => page,
            None => next_page(&mut watcher).await?,
        };
        Some((event(page), (watcher, None)))
    });
    pages.flatten()
}

/// Without memory for a page there is none yet: browsers don't come back after a 503.
async fn next_page(watcher: &mut Watcher) -> Option<ChangesPage> {
    match watcher.next(Duration::from_secs(EVENTS_IDLE_SECONDS_MAX)).await {
        Err(error) if error.is_retryable() => Some(ChangesPage::empty(watcher.cursor().clone())),
        page => {
            page.inspect_err(|error| tracing::warn!(%error, "a stream of changes ended")).ok()?
        }
    }
}

/// Stands for the line ends of an event until it is sent. JSON has no such byte.
const LINE_END: char = '\0';

fn event(page: ChangesPage) -> impl Stream<Item = Result<Bytes, axum::Error>> {
    let id = format!("id: {}{LINE_END}", page.next);
    let body = if page.has_updates {
        let end = [end(&page), vec![LINE_END as u8; 2]].concat();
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

/// A line end in a JSON document stands between tokens, and would end the event's data.
const fn translate_line_break(byte: &u8) -> u8 {
    match *byte {
        b'\n' | b'\r' => b' ',
        byte if byte == LINE_END as u8 => b'\n',
        byte => byte,
    }
}
