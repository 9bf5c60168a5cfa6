//! `GET /kv/` lists keys in order, one page at a time.
//!
//! The query selects one of three kinds of page:
//!
//! - With `delimiter`, the page groups keys into folders (`delimited_response`).
//! - With `count_only`, the page has only the number of entries (`count_response`).
//! - Otherwise, the page lists entries. A Redis name that is too long for a key is stored under a
//!   *shortened* key, and `redis_names` adds the original names of such keys.
//!
//! With `preview`, a second read fetches the start of each value. Previews and Redis names can both
//! cut a page short, and the next page then continues after the last entry that remains.

use axum_core::{body::Body, extract::Request};
use http::{StatusCode, header};
use kvstore_service::{DelimitedPage, DelimitedQuery, PreviewPage, ReadRangeResult, Reservation};
use kvstore_types::{
    Consistency, Entry, Key, KeyFilter, KeyRange, Page, Projection, RangeQuery, escape,
    limits::{PAGE_ENTRIES_MAX, PREVIEW_BYTES_MAX},
};

use super::read_value::consistency;
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind, sentence},
    request::{
        body::UnknownLengthBody,
        query::{Query, bad_query},
    },
    response::{Response, headers},
    serializers::{
        entry::{ArrayElement, array_body, write_escaped},
        preview::preview_element,
    },
    state::RequestContext,
};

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
    "redis_names",
    "field_ttls",
    "consistency",
];

/// List a range of keys
///
/// Returns one page of entries, sorted by the bytes of their keys. If `has_more` is true, the
/// response contains `next_cursor`, and the next page starts after that key. With `contains`, a
/// page can be empty even though `has_more` is true.
///
/// With `?key=`, this operation reads a single key like `/kv/{key}/`. Use it for keys whose path a
/// client or proxy would rewrite.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/v1/kv/",
    tag = "values",
    params(parameters::RangeOptions),
    responses(
        (status = 200, description = "One page of entries", body = schemas::Page, examples(
            ("a_page" = (summary = "A page that is followed by more pages", value = json!({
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
                "results": [examples::with_field(examples::with_field(examples::listed("user:1", 42), "size", 3), "preview", "Ad")],
            }))),
            ("folders" = (summary = "With `keys_only=true&delimiter=/`", value = json!({
                "count": 1, "results": [examples::listed("user:1", 42)], "prefixes": ["fruit/"], "has_more": false,
            }))),
            ("folders_only" = (summary = "With `delimiter=/&folders_only=true`", value = json!({
                "count": 0, "results": [], "prefixes": ["fruit/", "user/"], "has_more": false,
            }))),
            ("search" = (summary = "With `keys_only=true&contains=er:`, after searching part of \
                the range", value = json!({
                "count": 1, "results": [examples::listed("user:1", 42)], "has_more": true, "next_cursor": "visits:2026-11-22",
            }))),
            ("count" = (summary = "With `count_only=true`", value = json!({ "count": 2, "results": [], "has_more": false }))),
        )),
    ),
))]
pub(crate) async fn read_range(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(request.uri().query(), PARAMETERS)?;
    let consistency = consistency(&query)?;
    let mut scan = range_query(&query)?;
    let field_ttls = FieldTtlHandling::of(&query)?;

    if let Some(delimiter) = query.non_empty("delimiter") {
        return delimited_response(api, scan, &query, delimiter).await;
    }
    if query.flag("folders_only")? {
        return Err(bad_query(
            "folders_only requires a delimiter, such as delimiter=/.".to_owned(),
        ));
    }

    let is_count_only = query.flag("count_only")?;
    if is_count_only {
        scan.projection = Projection::Header;
    }
    let ReadRangeResult { mut page, reservation } =
        read_page(api, &scan, consistency, field_ttls).await?;
    let reports_applied =
        consistency == Consistency::Stale && api.session.reports_applied_revision();
    let applied = reports_applied.then_some(page.applied);

    let mut response = if is_count_only {
        count_response(&page)
    } else {
        let mut reservations = vec![reservation];
        let mut names_field = Vec::new();
        if query.flag("redis_names")? {
            names_field = redis_names_field(api, &mut page).await?;
            reservations.push(api.session.reserve(names_field.len() as u64)?);
        }

        let listing = PageContents {
            names_field,
            entries: page.entries,
            prefixes: None,
            next: page.next,
            reservations,
        };
        page_response(api, listing, &query).await?
    };

    headers::set_applied_revision(response.headers_mut(), applied);
    Ok(response)
}

/// What a listing does with a hash that has field TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldTtlHandling {
    /// The hash is a JSON object, without its TTLs.
    Omit,
    /// The hash is a collection.
    Include,
    /// The request fails. An export by an earlier version would lose the TTLs, and it can only be
    /// recognized by its use of `redis_names` without `field_ttls`.
    Reject,
}

impl FieldTtlHandling {
    fn of(query: &Query<'_>) -> Result<Self, ApiProblem> {
        let is_plain_listing = query.non_empty("delimiter").is_none()
            && query.get("preview").is_none()
            && !query.flag("count_only")?;

        if query.flag("field_ttls")? {
            if !is_plain_listing {
                return Err(bad_query(
                    "field_ttls cannot be combined with delimiter, preview or count_only."
                        .to_owned(),
                ));
            }
            return Ok(Self::Include);
        }

        let omits_parameter = query.get("field_ttls").is_none();
        let is_earlier_export = is_plain_listing && query.flag("redis_names")? && omits_parameter;
        Ok(if is_earlier_export { Self::Reject } else { Self::Omit })
    }
}

async fn read_page(
    api: &RequestContext<'_>,
    scan: &RangeQuery,
    consistency: Consistency,
    field_ttls: FieldTtlHandling,
) -> Result<ReadRangeResult, ApiProblem> {
    if field_ttls == FieldTtlHandling::Omit {
        return Ok(api.session.read_range(scan, consistency).await?);
    }

    let (read, first_hash_with_ttls) =
        api.session.read_range_with_field_ttls(scan, consistency).await?;
    if field_ttls == FieldTtlHandling::Reject
        && let Some(key) = first_hash_with_ttls
    {
        // The status matters to an earlier export. After 400 it repeats the request without
        // `redis_names`, and after 500 it may skip the key.
        return Err(ApiProblem::new(
            ProblemKind::FieldTtlsOmitted,
            format!(
                "The hash {key:?} has field TTLs, which this export would lose. Retrying will \
                 not help, so export with a newer version of kvstore. In your own program, add \
                 field_ttls=true to the listing to get the TTLs, or field_ttls=false to omit them."
            ),
        ));
    }

    Ok(read)
}

fn count_response(page: &Page) -> Response {
    let mut out = format!("{{\"count\":{},\"results\":[]", page.entries.len()).into_bytes();
    write_cursor_fields(&mut out, page.next.as_ref());
    headers::kv_json(StatusCode::OK, Body::from(out))
}

/// Lists a range in which the keys that share a prefix up to `delimiter` are grouped like folders.
async fn delimited_response(
    api: &RequestContext<'_>,
    scan: RangeQuery,
    query: &Query<'_>,
    delimiter: &str,
) -> Result<Response, ApiProblem> {
    if query.flag("count_only")?
        || query.flag("redis_names")?
        || query.get("consistency") == Some("stale")
    {
        return Err(bad_query(
            "delimiter cannot be combined with count_only, redis_names or consistency=stale."
                .to_owned(),
        ));
    }

    if scan.filter.is_some() {
        return Err(bad_query(
            "delimiter cannot be combined with contains, because a search returns complete keys."
                .to_owned(),
        ));
    }

    let prefix = query.non_empty("prefix").unwrap_or_default();
    let folders =
        DelimitedQuery { scan, prefix, delimiter, prefixes_only: query.flag("folders_only")? };
    let DelimitedPage { entries, prefixes, next, reservations } =
        api.session.read_delimited(folders).await?;

    let listing = PageContents {
        entries,
        prefixes: Some(prefixes),
        names_field: Vec::new(),
        next,
        reservations,
    };
    page_response(api, listing, query).await
}

/// The contents of one page.
struct PageContents {
    entries: Vec<Entry>,
    /// The common prefixes, if the request has a delimiter.
    prefixes: Option<Vec<String>>,
    /// The field `redis_names` with its leading comma, if it was requested.
    names_field: Vec<u8>,
    next: Option<Key>,
    reservations: Vec<Reservation>,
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

    // The prefixes that follow the last entry of a shortened page belong to the next page.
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

async fn page_response(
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

    let expires = entries.iter().any(|entry| entry.header.expires_at.is_some());
    let elements = entries.into_iter().map(to_element).collect();
    let body = array_body(before, elements, after, reservations);

    let mut response = headers::kv_json(StatusCode::OK, body);
    if expires {
        headers::no_store(response.headers_mut());
    }
    response
}

/// Returns the JSON field that maps each shortened key on a page to its original Redis name. The
/// page may lose its last entries as a result.
async fn redis_names_field(
    api: &RequestContext<'_>,
    page: &mut Page,
) -> Result<Vec<u8>, ApiProblem> {
    let names = api.session.names_on_page(page).await?;

    let mut out = b",\"redis_names\":{".to_vec();
    for (index, (key, name)) in names.iter().enumerate() {
        out.extend_from_slice(if index > 0 { b",\"" } else { b"\"" });
        write_escaped(&mut out, key.as_str());
        out.extend_from_slice(b"\":\"");
        write_escaped(&mut out, &escape::to_text(name));
        out.push(b'"');
    }
    out.push(b'}');
    Ok(out)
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

/// List keys (headers only)
#[cfg_attr(test, utoipa::path(
    head,
    path = "/kv-store/v1/kv/",
    tag = "values",
    params(parameters::RangeOptions),
    responses(
        (status = 200, description = "The same headers as for GET, without a body"),
    ),
))]
pub(crate) async fn head_range(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let mut response = read_range(api, request).await?;
    *response.body_mut() = Body::new(UnknownLengthBody);
    response.headers_mut().remove(header::CONTENT_LENGTH);
    Ok(response)
}

/// Parses the query parameter `name` as a key.
pub(super) fn key_parameter(query: &Query<'_>, name: &str) -> Result<Option<Key>, ApiProblem> {
    query
        .non_empty(name)
        .map(Key::new)
        .transpose()
        .map_err(|error| bad_query(format!("{name} is not a valid key: {error}.")))
}

/// Returns the key range selected by `start`, `end` and `prefix`.
pub(super) fn key_range(query: &Query<'_>) -> Result<KeyRange, ApiProblem> {
    let start = key_parameter(query, "start")?;
    let end = key_parameter(query, "end")?;
    KeyRange::new(start, end, query.non_empty("prefix"))
        .map_err(|error| bad_query(sentence(&error.to_string())))
}

fn range_query(query: &Query<'_>) -> Result<RangeQuery, ApiProblem> {
    Ok(RangeQuery {
        range: key_range(query)?,
        filter: query.non_empty("contains").map(KeyFilter::contains),
        after: key_parameter(query, "cursor")?,
        limit: query.get("limit").map_or(Ok(PAGE_ENTRIES_MAX), parse_limit)?,
        reverse: query.flag("reverse")?,
        // Previews are read in a second step, so the scan does not need the values.
        projection: if preview(query)?.is_some() || query.flag("keys_only")? {
            Projection::Header
        } else {
            Projection::Full
        },
    })
}

/// Returns the preview length in bytes, if previews were requested.
fn preview(query: &Query<'_>) -> Result<Option<usize>, ApiProblem> {
    let Some(text) = query.get("preview") else { return Ok(None) };
    if query.flag("count_only")? {
        return Err(bad_query("preview cannot be combined with count_only.".to_owned()));
    }

    let bytes = text.parse().ok().filter(|bytes| (1..=PREVIEW_BYTES_MAX).contains(bytes));
    bytes.map(Some).ok_or_else(|| {
        bad_query(format!("preview must be a number of bytes from 1 to {PREVIEW_BYTES_MAX}."))
    })
}

/// Parses `limit`. An integer above the maximum page size is reduced to that maximum, even if it
/// overflows `usize`.
pub(super) fn parse_limit(text: &str) -> Result<usize, ApiProblem> {
    let digits = text.strip_prefix('+').unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    let is_zero = digits.bytes().all(|byte| byte == b'0');
    if !is_number || is_zero {
        return Err(bad_query(format!(
            "limit must be a positive integer. Values above {PAGE_ENTRIES_MAX} are reduced to \
             that maximum."
        )));
    }

    // The text consists of digits, so parsing can fail only by overflowing.
    let limit = digits.parse().unwrap_or(usize::MAX);
    Ok(limit.min(PAGE_ENTRIES_MAX))
}
