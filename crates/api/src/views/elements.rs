//! `GET /elements/<key>/` pages through a collection.

use std::convert::Infallible;

use axum_core::{body::Body, extract::Request};
use bytes::Bytes;
use futures_util::stream;
use http::StatusCode;
use kvstore_service::{ElementsOutcome, ElementsPage, ElementsQuery};
use kvstore_types::Key;

use super::{range_parameters::parse_limit, read_value::not_found};
#[cfg(test)]
use crate::serializers::{parameters, schemas};
use crate::{
    limits::ELEMENTS_DEFAULT,
    operation::ELEMENTS,
    problem::{ApiProblem, ProblemKind},
    request::{key, query::bad_query},
    response::{Response, headers},
    serializers::elements_page::page_document,
    state::RequestContext,
};

const READ_PARAMETERS: &[&str] = &["limit", "cursor", "reverse", "field_ttls"];

/// Read the elements of a collection
///
/// Returns one page of a list, set, sorted set, stream, large hash or hash with field TTLs. A page
/// also ends after about 1 MiB and omits expired fields, so it can be short or empty. Continue
/// with `next_cursor` until it is null.
///
/// If `revision` differs between two pages of a list or sorted set, elements may have been skipped
/// or repeated. For the other types, the pages contain every element that exists from the first
/// request to the last. If a set or hash is replaced, or if a hash gets its first field TTL, its
/// cursors get 400, and you must start again. A reverse read of a hash with field TTLs continues by
/// position, like a read of a list.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/elements/{key}/",
    tag = "values",
    params(parameters::CollectionKeyInPath, parameters::ElementsOptions),
    responses(
        (status = 200, description = "One page of elements", body = schemas::CollectionPage, examples(
            ("a_list" = (summary = "The first page of a list", value = json!({
                "key": "jobs", "type": "list", "length": 3, "revision": 42, "elements": ["resize 17", "resize 18"], "next_cursor": "0-2",
            }))),
            ("scores" = (summary = "A sorted set", value = json!({
                "key": "scores", "type": "zset", "length": 1, "revision": 43, "elements": [["Ada", "1.5"]], "next_cursor": null,
            }))),
            ("field_ttls" = (summary = "A hash, with `field_ttls=true`", value = json!({
                "key": "session", "type": "hash", "length": 2, "revision": 45,
                "elements": [["user", "Ada"], ["code", "4711", "1800000000000"]], "next_cursor": null,
            }))),
            ("stream" = (summary = "A stream", value = json!({
                "key": "events", "type": "stream", "length": 1, "revision": 44, "last_id": "1795381200000-0",
                "elements": [["1795381200000-0", "state", "paid"]], "next_cursor": null,
            }))),
        )),
    ),
))]
pub(crate) async fn read_elements(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (key, query) = key::key_and_query_under(ELEMENTS, request.uri(), READ_PARAMETERS)?;
    let limit = query.get("limit").map_or(Ok(ELEMENTS_DEFAULT), parse_limit)?;
    let mut elements = ElementsQuery::new(limit);
    elements.cursor = query.non_empty("cursor").map(str::to_owned);
    elements.reverse = query.flag("reverse")?;
    elements.with_field_ttls = query.flag("field_ttls")?;

    let page = match api.session.read_elements(&key, elements).await? {
        ElementsOutcome::Page(page) => page,
        ElementsOutcome::NotFound => return Err(not_found()),
        ElementsOutcome::WrongType => {
            return Err(ApiProblem::new(
                ProblemKind::WrongType,
                "The key holds a string or a JSON document instead of a collection. Read it from \
                 /kv-store/v1/kv/<key>/.",
            ));
        }
        ElementsOutcome::BadCursor => {
            return Err(bad_query(
                "The cursor does not belong to this collection or direction. Use next_cursor from \
                 the previous page, or omit the cursor to start from the first element."
                    .to_owned(),
            ));
        }
    };

    page_response(api, &key, &page)
}

fn page_response(
    api: &RequestContext<'_>,
    key: &Key,
    page: &ElementsPage,
) -> Result<Response, ApiProblem> {
    let reservation = api.session.reserve(page.buffered_bytes() as u64)?;
    let chunks = page_document(key, page);
    let body = if page.has_large_element() {
        // An empty last chunk holds the reservation until the other chunks have been sent.
        let chunks = chunks.chain([reservation.attach(Bytes::new())]);
        Body::from_stream(stream::iter(chunks.map(Ok::<_, Infallible>)))
    } else {
        Body::from(reservation.attach(Vec::from_iter(chunks).concat().into()))
    };

    let mut response = headers::kv_json(StatusCode::OK, body);
    // The collection may expire, and caches do not know its TTL.
    headers::no_store(response.headers_mut());
    Ok(response)
}
