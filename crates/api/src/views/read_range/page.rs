//! Builds the response for one page of a listing.
//!
//! With `preview`, a second read fetches the start of each value. Previews and Redis names can both
//! cut a page short, and the next page then continues after the last entry that remains.

use axum_core::body::Body;
use bytes::Bytes;
use http::StatusCode;
use kvstore_service::{PreviewPage, Reservation};
use kvstore_types::{Entry, Key, Page, escape};

use crate::{
    problem::ApiProblem,
    request::query::Query,
    response::{Response, headers},
    serializers::{
        entry::{ArrayElement, array_body, write_escaped},
        preview::preview_element,
    },
    state::RequestContext,
    views::{range_parameters::preview, read_value::consistency},
};

/// The contents of one page.
pub(super) struct PageContents {
    pub(super) entries: Vec<Entry>,
    /// The common prefixes, if the request has a delimiter.
    pub(super) prefixes: Option<Vec<String>>,
    /// The field `redis_names` with its leading comma, if it was requested.
    pub(super) names_field: Vec<u8>,
    pub(super) next: Option<Key>,
    pub(super) reservations: Vec<Reservation>,
}

pub(super) async fn page_response(
    api: &RequestContext<'_>,
    page: PageContents,
    query: &Query<'_>,
) -> Result<Response, ApiProblem> {
    match preview(query)? {
        Some(bytes) => {
            let page = with_previews(api, page, bytes, query).await?;
            Ok(serialize_page(page, preview_element))
        }
        None => Ok(serialize_page(page, ArrayElement::Entry)),
    }
}

/// Adds value previews to a page. The page may be shortened as a result.
async fn with_previews(
    api: &RequestContext<'_>,
    mut page: PageContents,
    bytes: usize,
    query: &Query<'_>,
) -> Result<PageContents, ApiProblem> {
    let PreviewPage { entries, truncated_after, reservations } =
        api.session.read_previews(page.entries, bytes, consistency(query)?).await?;

    // The prefixes that follow the last entry of a shortened page belong to the next page. A prefix
    // that equals that entry's key stands for longer keys, which follow it only in a forward scan.
    if let (Some(last), Some(prefixes)) = (&truncated_after, &mut page.prefixes) {
        let is_reverse = query.flag("reverse")?;
        if is_reverse {
            prefixes.retain(|prefix| prefix.as_str() >= last.as_str());
        } else {
            prefixes.retain(|prefix| prefix.as_str() < last.as_str());
        }
    }

    page.reservations.extend(reservations);
    Ok(PageContents { entries, next: truncated_after.or(page.next), ..page })
}

fn serialize_page(page: PageContents, to_element: fn(Entry) -> ArrayElement) -> Response {
    let PageContents { entries, prefixes, names_field, next, reservations } = page;

    let before = format!("{{\"count\":{},\"results\":[", entries.len()).into_bytes();
    let mut after = Vec::with_capacity(64);
    after.push(b']');
    if let Some(prefixes) = prefixes {
        write_prefixes_field(&mut after, &prefixes);
    }
    after.extend(names_field);
    write_cursor_fields(&mut after, next.as_ref());

    let has_expiring_entry = entries.iter().any(|entry| entry.header.expires_at.is_some());
    let elements = entries.into_iter().map(to_element).collect();
    let body = array_body(before, elements, after, reservations);

    let mut response = headers::kv_json(StatusCode::OK, body);
    if has_expiring_entry {
        headers::no_store(response.headers_mut());
    }
    response
}

fn write_prefixes_field(out: &mut Vec<u8>, prefixes: &[String]) {
    out.extend_from_slice(b",\"prefixes\":[");
    for (index, prefix) in prefixes.iter().enumerate() {
        out.extend_from_slice(if index > 0 { b",\"" } else { b"\"" });
        write_escaped(out, prefix);
        out.push(b'"');
    }
    out.push(b']');
}

/// Writes `has_more`, `next_cursor` and the closing brace of a paginated response.
pub(crate) fn write_cursor_fields(out: &mut Vec<u8>, next: Option<&Key>) {
    match next {
        None => out.extend_from_slice(b",\"has_more\":false}"),
        Some(next) => {
            out.extend_from_slice(b",\"has_more\":true,\"next_cursor\":\"");
            write_escaped(out, next.as_str());
            out.extend_from_slice(b"\"}");
        }
    }
}

/// Returns the JSON field that maps each shortened key on a page to its original Redis name. The
/// page may lose its last entries as a result.
pub(super) async fn redis_names_field(
    api: &RequestContext<'_>,
    page: &mut Page,
) -> Result<Vec<u8>, ApiProblem> {
    Ok(names_field(&api.session.names_on_page(page).await?))
}

/// Returns the field `redis_names` with its leading comma.
pub(crate) fn names_field(names: &[(Key, Bytes)]) -> Vec<u8> {
    let mut out = b",\"redis_names\":{".to_vec();
    for (index, (key, name)) in names.iter().enumerate() {
        out.extend_from_slice(if index > 0 { b",\"" } else { b"\"" });
        write_escaped(&mut out, key.as_str());
        out.extend_from_slice(b"\":\"");
        write_escaped(&mut out, &escape::to_text(name));
        out.push(b'"');
    }
    out.push(b'}');
    out
}

pub(super) fn count_response(page: &Page) -> Response {
    let mut out = format!("{{\"count\":{},\"results\":[]", page.entries.len()).into_bytes();
    write_cursor_fields(&mut out, page.next.as_ref());
    headers::kv_json(StatusCode::OK, Body::from(out))
}
