//! `GET /export/` streams a range from one snapshot, as one line of JSON for each part.
//!
//! A part is read only when the connection asks for more bytes. A client that stops reading therefore
//! holds the memory of one part, until the send timeout closes its connection and ends the snapshot.

use axum_core::{body::Body, extract::Request};
use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderValue, Method, StatusCode, header};
use kvstore_service::{
    Export, ExportPart, ExportedElements, ExportedEntries, FunctionLibraries, ReservedRead,
    ServiceError,
};
use kvstore_types::escape;
use serde_json::json;

use super::{
    range_parameters::key_range,
    read_range::{names_field, write_cursor_fields},
};
#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    operation::Operation,
    problem::ApiProblem,
    request::query::Query,
    request_id,
    response::{Response, headers, unknown_length::UnknownLengthBody},
    serializers::{
        elements_page::page_after,
        entry::{ArrayElement, array_body, write_escaped},
    },
    state::RequestContext,
    time::write_time,
};

const CLOSING_LINE: &str = "{\"kind\":\"end\"}\n";

/// Export a range of keys
///
/// Returns all data of a range as it was at one moment, including every write that was acknowledged
/// before the request. The response has one JSON object on each line, whose first field is `kind`. The
/// export is complete only if its last line is `{"kind":"end"}`.
///
/// A node sends up to four exports at once, and disconnects a client that reads nothing for 30
/// seconds. A store on Citus responds with 501, because its shards have no common snapshot.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/export/",
    tag = "values",
    params(parameters::ExportOptions),
    responses(
        (
            status = 200, description = "The lines of the export", body = schemas::Bytes, content_type = "application/x-ndjson",
            headers(("Vary"), ("X-Accel-Buffering")),
            examples(("closing_line" = (summary = "The last line", value = json!(CLOSING_LINE)))),
        ),
    ),
))]
pub(crate) async fn export(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(request.uri().query(), &["start", "end", "prefix"])?;
    let export = api.session.export(key_range(&query)?).await?;

    let body = if request.method() == Method::HEAD {
        Body::new(UnknownLengthBody)
    } else {
        Body::from_stream(lines(export, request_id::from_headers(request.headers())))
    };

    let mut response = headers::kv(StatusCode::OK, body);
    let headers = response.headers_mut();
    headers::no_store(headers);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
    // nginx would otherwise copy the export to a temporary file, and stop reading once that is full.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

/// Returns the chunks of all lines. The snapshot ends before the last line is sent.
fn lines(
    export: Export,
    request_id: Option<HeaderValue>,
) -> impl Stream<Item = Result<Bytes, axum_core::Error>> {
    let lines = stream::unfold(Some((export, request_id)), |state| async move {
        let (mut export, request_id) = state?;
        Some(match export.next_part().await {
            Ok(Some(part)) => (part_line(part), Some((export, request_id))),
            Ok(None) => (Body::from(CLOSING_LINE), None),
            Err(error) => (error_line(error, request_id), None),
        })
    });
    lines.flat_map(Body::into_data_stream)
}

fn part_line(part: ExportPart) -> Body {
    match part {
        ExportPart::Entries(entries) => entries_line(entries),
        ExportPart::Elements(elements) => elements_line(elements),
        ExportPart::Libraries(libraries) => libraries_line(libraries),
    }
}

fn entries_line(entries: ExportedEntries) -> Body {
    let ExportedEntries { page, names, paged_hashes, reservation } = entries;
    let before = format!("{{\"kind\":\"entries\",\"count\":{},\"results\":[", page.entries.len());

    let mut after = b"],\"paged_hashes\":[".to_vec();
    for (index, key) in paged_hashes.iter().enumerate() {
        after.extend_from_slice(if index > 0 { b",\"" } else { b"\"" });
        write_escaped(&mut after, key.as_str());
        after.push(b'"');
    }
    after.push(b']');
    after.extend(names_field(&names));
    write_cursor_fields(&mut after, page.next.as_ref());
    after.push(b'\n');

    let elements = page.entries.into_iter().map(ArrayElement::OneLineEntry).collect();
    array_body(before.into_bytes(), elements, after, reservation)
}

fn elements_line(elements: ExportedElements) -> Body {
    let ExportedElements { key, redis_name, expires_at, page, is_first, is_last, reservation } =
        elements;

    let start = format!("{{\"kind\":\"elements\",\"first\":{is_first},\"last\":{is_last},");
    let mut start = start.into_bytes();
    if let Some(name) = redis_name {
        start.extend_from_slice(b"\"redis_name\":\"");
        write_escaped(&mut start, &escape::to_text(&name));
        start.extend_from_slice(b"\",");
    }
    if let Some(time) = expires_at {
        start.extend_from_slice(b"\"expires_at\":\"");
        write_time(&mut start, time);
        start.extend_from_slice(b"\",");
    }

    // The line break holds the reservation until the other chunks have been sent.
    let chunks = page_after(start, &key, &page).chain([reservation.attach("\n".into())]);
    Body::from_stream(stream::iter(chunks.map(Ok::<_, axum_core::Error>)))
}

fn libraries_line(read: ReservedRead<FunctionLibraries>) -> Body {
    let libraries = read.value.libraries.into_iter();
    let libraries = libraries.map(|library| json!({ "name": library.name, "code": library.code }));
    let libraries = serde_json::Value::from_iter(libraries);

    let line = format!("{{\"kind\":\"libraries\",\"libraries\":{libraries}}}\n");
    Body::from(read.reservation.attach(line.into()))
}

fn error_line(error: ServiceError, request_id: Option<HeaderValue>) -> Body {
    let request_id = request_id.unwrap_or_else(request_id::new);
    let request_id = request_id.to_str().unwrap_or_default();

    let problem = ApiProblem::from(error);
    problem.log(request_id, Operation::Export.name());
    Body::from(format!("{{\"kind\":\"error\",\"problem\":{}}}\n", problem.to_json(request_id)))
}
