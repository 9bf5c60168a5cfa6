//! Sends the change feed as server-sent events, with one page of changes in each event.

use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderValue, StatusCode, header};
use kvstore_service::{ChangesPage, Watcher};

use super::page_json::{change_elements, json_suffix};
use crate::{
    extensions::EndlessStream,
    limits::EVENTS_IDLE_SECONDS_MAX,
    response::{Response, headers},
    serializers::entry::array_body,
};

/// How long an event stream waits after a retryable error. This prevents a busy loop if every read
/// from the store fails immediately.
const STREAM_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A placeholder for the line breaks that separate the fields of a server-sent event. It
/// distinguishes them from line breaks in the JSON data, and `translate_line_break` replaces it
/// before the event is sent. This byte cannot occur in JSON.
const LINE_END: char = '\0';

/// Returns the endless response. `first` is a page that the caller has already read.
pub(super) fn event_stream_response(watcher: Watcher, first: Option<ChangesPage>) -> Response {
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

/// Streams server-sent events until the server shuts down or the changes cannot be read. If no
/// changes match for a while, an event without data advances the client's cursor and keeps the
/// connection alive.
fn events(
    watcher: Watcher,
    first: Option<ChangesPage>,
) -> impl Stream<Item = Result<Bytes, axum_core::Error>> {
    let pages = stream::unfold((watcher, first), |(mut watcher, prefetched)| async move {
        let page = match prefetched {
            Some(page) => page,
            None => next_page(&mut watcher).await?,
        };
        Some((event(page), (watcher, None)))
    });
    pages.flatten()
}

/// Waits for the next page, or returns `None` if the stream must end.
///
/// A retryable error, such as an exhausted memory budget, produces an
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
            tracing::warn!(target: "kvstore_api::views::changes", %error, "change stream closed after an error");
            None
        }
    }
}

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
