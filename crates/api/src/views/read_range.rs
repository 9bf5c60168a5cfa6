//! `GET /kv/`: a page of keys in order.

use axum::{body::Body, extract::Request};
use http::{StatusCode, header};
use kvstore_service::{DelimitedPage, DelimitedQuery, PreviewPage, ReadRangeResult, Reservation};
use kvstore_types::{
    Consistency, Entry, Key, KeyFilter, KeyRange, Projection, RangeQuery,
    limits::{PAGE_ENTRIES_MAX, PREVIEW_BYTES_MAX},
};

use super::read_value::consistency;
use crate::{
    problem::{Problem, sentence},
    request::{
        body::UnknownLengthBody,
        query::{Query, bad_query},
    },
    response::{Response, headers},
    serializers::{
        entry::{ArrayElement, array_body, write_escaped},
        examples, parameters,
        preview::preview_element,
        schemas,
    },
    state::Api,
};

/// Read a page of keys
///
/// Keys come in the order of their bytes. The next page starts strictly after `next_cursor`, which is there exactly when `has_more`
/// is true, also after a page that a search left empty. With `?key=` this reads that one key as `/kv/{key}/` does, for keys whose path a client or a proxy would rewrite.
#[utoipa::path(
    get,
    path = "/kv-store/v1/kv/",
    tag = "values",
    params(parameters::RangeOptions),
    responses(
        (status = 200, description = "A page", body = schemas::Page, examples(
            ("a_page" = (summary = "A page with more after it", value = json!({
                "count": 1, "results": [examples::entry("user:1", "Ada", 1, 42)], "has_more": true, "next_cursor": "user:1",
            }))),
            ("last_page" = (summary = "The last page", value = json!({
                "count": 1, "results": [examples::entry("user:2", "Grace", 1, 43)], "has_more": false,
            }))),
            ("keys_only" = (summary = "With `keys_only=true`", value = json!({
                "count": 2, "results": [examples::listed("user:1", 42), examples::listed("user:2", 43)], "has_more": false,
            }))),
            ("previews" = (summary = "With `preview=2`", value = json!({
                "count": 1, "has_more": false,
                "results": [examples::with(examples::with(examples::listed("user:1", 42), "size", 3), "preview", "Ad")],
            }))),
            ("folders" = (summary = "With `keys_only=true&delimiter=/`", value = json!({
                "count": 1, "results": [examples::listed("user:1", 42)], "prefixes": ["fruit/"], "has_more": false,
            }))),
            ("folders_only" = (summary = "With `delimiter=/&folders_only=true`", value = json!({
                "count": 0, "results": [], "prefixes": ["fruit/", "user/"], "has_more": false,
            }))),
            ("search" = (summary = "With `keys_only=true&contains=er:`, where a part of the range was searched", value = json!({
                "count": 1, "results": [examples::listed("user:1", 42)], "has_more": true, "next_cursor": "visits:2026-11-22",
            }))),
            ("count" = (summary = "With `count_only=true`", value = json!({ "count": 2, "results": [], "has_more": false }))),
        )),
    ),
)]
pub(crate) async fn read_range(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let query = Query::parse(request.uri().query(), PARAMETERS)?;
    let consistency = consistency(&query)?;
    let mut scan = range_query(&query)?;
    if let Some(delimiter) = query.non_empty("delimiter") {
        return folders(api, scan, &query, delimiter).await;
    }
    if query.flag("folders_only")? {
        return Err(bad_query("folders_only needs a delimiter, such as delimiter=/.".to_owned()));
    }
    if query.flag("count_only")? {
        scan.projection = Projection::Header;
    }
    let ReadRangeResult { page, reservation } = api.service.read_range(&scan, consistency).await?;
    let applied = (consistency == Consistency::Stale && api.service.reports_applied_revision())
        .then_some(page.applied);
    let mut response = if query.flag("count_only")? {
        let mut out = format!("{{\"count\":{},\"results\":[]", page.entries.len()).into_bytes();
        write_cursor_fields(&mut out, page.next.as_ref());
        headers::kv_json(StatusCode::OK, Body::from(out))
    } else {
        let listing = Listing {
            entries: page.entries,
            prefixes: None,
            next: page.next,
            reservations: vec![reservation],
        };
        page_response(api, listing, &query).await?
    };
    headers::set_applied_revision(response.headers_mut(), applied);
    Ok(response)
}

const PARAMETERS: &[&str] = &[
    "start",
    "end",
    "prefix",
    "contains",
    "delimiter",
    "folders_only",
    "limit",
    "cursor",
    "reverse",
    "keys_only",
    "count_only",
    "preview",
    "consistency",
];

async fn folders(
    api: &Api<'_>,
    scan: RangeQuery,
    query: &Query<'_>,
    delimiter: &str,
) -> Result<Response, Problem> {
    if query.flag("count_only")? || query.get("consistency") == Some("stale") {
        return Err(bad_query(
            "delimiter can't be used together with count_only, nor with consistency=stale."
                .to_owned(),
        ));
    }
    if scan.filter.is_some() {
        return Err(bad_query(
            "delimiter can't be used together with contains: a search shows whole keys.".to_owned(),
        ));
    }
    let prefix = query.non_empty("prefix").unwrap_or_default();
    let folders =
        DelimitedQuery { scan, prefix, delimiter, prefixes_only: query.flag("folders_only")? };
    let DelimitedPage { entries, prefixes, next, reservations } =
        api.service.read_delimited(folders).await?;
    page_response(api, Listing { entries, prefixes: Some(prefixes), next, reservations }, query)
        .await
}

/// What a page shows.
struct Listing {
    entries: Vec<Entry>,
    /// The folders, where a delimiter was given.
    prefixes: Option<Vec<String>>,
    next: Option<Key>,
    reservations: Vec<Reservation>,
}

/// The page with previews, which may end it earlier.
async fn with_previews(
    api: &Api<'_>,
    mut page: Listing,
    bytes: usize,
    query: &Query<'_>,
) -> Result<Listing, Problem> {
    let PreviewPage { entries, truncated_after: cut_after, reservations } =
        api.service.read_previews(page.entries, bytes, consistency(query)?).await?;
    if let (Some(last), Some(prefixes)) = (&cut_after, &mut page.prefixes) {
        let reverse = query.flag("reverse")?;
        prefixes.retain(|prefix| (prefix.as_str() < last.as_str()) != reverse);
    }
    page.reservations.extend(reservations);
    Ok(Listing { entries, next: cut_after.or(page.next), ..page })
}

async fn page_response(
    api: &Api<'_>,
    page: Listing,
    query: &Query<'_>,
) -> Result<Response, Problem> {
    let (Listing { entries, prefixes, next, reservations }, to_element): (
        _,
        fn(Entry) -> ArrayElement,
    ) = match preview(query)? {
        Some(bytes) => (with_previews(api, page, bytes, query).await?, preview_element),
        None => (page, ArrayElement::Entry),
    };
    let before = format!("{{\"count\":{},\"results\":[", entries.len()).into_bytes();
    let mut after = Vec::with_capacity(64);
    after.push(b']');
    if let Some(prefixes) = prefixes {
        write_prefixes_field(&mut after, &prefixes);
    }
    write_cursor_fields(&mut after, next.as_ref());
    let expires = entries.iter().any(|entry| entry.header.expires_at.is_some());
    let elements = entries.into_iter().map(to_element).collect();
    let mut response =
        headers::kv_json(StatusCode::OK, array_body(before, elements, after, reservations));
    if expires {
        headers::no_store(response.headers_mut());
    }
    Ok(response)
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

/// The end of an answer that may have more after it.
pub(super) fn write_cursor_fields(out: &mut Vec<u8>, next: Option<&Key>) {
    match next {
        None => out.extend_from_slice(b",\"has_more\":false}"),
        Some(next) => {
            out.extend_from_slice(b",\"has_more\":true,\"next_cursor\":\"");
            write_escaped(out, next.as_str());
            out.extend_from_slice(b"\"}");
        }
    }
}

/// Read a page's headers
#[utoipa::path(
    head,
    path = "/kv-store/v1/kv/",
    tag = "values",
    params(parameters::RangeOptions),
    responses(
        (status = 200, description = "The headers of GET"),
    ),
)]
pub(crate) async fn head_range(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let mut response = read_range(api, request).await?;
    *response.body_mut() = Body::new(UnknownLengthBody);
    response.headers_mut().remove(header::CONTENT_LENGTH);
    Ok(response)
}

/// The key that a parameter names.
pub(super) fn key_parameter(query: &Query<'_>, name: &str) -> Result<Option<Key>, Problem> {
    query
        .non_empty(name)
        .map(Key::new)
        .transpose()
        .map_err(|error| bad_query(format!("{name} is not a key: {error}.")))
}

/// The range between `start` and `end`, of keys that begin with `prefix`.
pub(super) fn key_range(query: &Query<'_>) -> Result<KeyRange, Problem> {
    let range = KeyRange::new(
        key_parameter(query, "start")?,
        key_parameter(query, "end")?,
        query.non_empty("prefix"),
    );
    range.map_err(|error| bad_query(sentence(&error.to_string())))
}

fn range_query(query: &Query<'_>) -> Result<RangeQuery, Problem> {
    Ok(RangeQuery {
        range: key_range(query)?,
        filter: query.non_empty("contains").map(KeyFilter::contains),
        after: key_parameter(query, "cursor")?,
        limit: query.get("limit").map_or(Ok(PAGE_ENTRIES_MAX), limit)?,
        reverse: query.flag("reverse")?,
        projection: if preview(query)?.is_some() || query.flag("keys_only")? {
            Projection::Header
        } else {
            Projection::Full
        },
    })
}

/// The bytes of each preview, where previews are asked for.
fn preview(query: &Query<'_>) -> Result<Option<usize>, Problem> {
    let Some(text) = query.get("preview") else { return Ok(None) };
    if query.flag("count_only")? {
        return Err(bad_query("preview can't be used together with count_only.".to_owned()));
    }
    let bytes = text.parse().ok().filter(|bytes| (1..=PREVIEW_BYTES_MAX).contains(bytes));
    bytes.map(Some).ok_or_else(|| {
        bad_query(format!("preview is a number of bytes from 1 to {PREVIEW_BYTES_MAX}."))
    })
}

/// Any integer above the greatest page counts as that page, however many digits it has.
pub(super) fn limit(text: &str) -> Result<usize, Problem> {
    let digits = text.strip_prefix('+').unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let limit = digits.parse().unwrap_or(PAGE_ENTRIES_MAX).min(PAGE_ENTRIES_MAX);
    if is_number && limit > 0 {
        Ok(limit)
    } else {
        Err(bad_query(format!(
            "limit is a whole number from 1 up; more than {PAGE_ENTRIES_MAX} counts as that."
        )))
    }
}
