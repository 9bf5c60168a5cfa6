//! `GET /kv/` lists keys in order, one page at a time.
//!
//! The query selects one of three kinds of page:
//!
//! - With `delimiter`, the page groups keys into folders (`delimited_response`).
//! - With `count_only`, the page has only the number of entries (`count_response`).
//! - Otherwise, the page lists entries. A Redis name that is too long for a key is stored under a
//!   *shortened* key, and `redis_names` adds the original names of such keys.

mod page;

use axum_core::{body::Body, extract::Request};
use http::header;
use kvstore_service::{DelimitedPage, DelimitedQuery, ReadRangeResult};
use kvstore_types::{Consistency, Projection, RangeQuery};

use self::page::{PageContents, count_response, page_response, redis_names_field};
pub(super) use self::page::{names_field, write_cursor_fields};
use super::{range_parameters::range_query, read_value::consistency};
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::ApiProblem,
    request::query::{Query, bad_query},
    response::{Response, headers, unknown_length::UnknownLengthBody},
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
/// response contains `next_cursor`, and the next page starts after that key. A page also ends at
/// about 16 MiB of values or after about 0.1 seconds, so it can be short or empty even though
/// `has_more` is true.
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
    let has_field_ttls = wants_field_ttls(&query)?;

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
    let read = if has_field_ttls {
        api.session.read_range_with_field_ttls(&scan, consistency).await?
    } else {
        api.session.read_range(&scan, consistency).await?
    };
    let reports_applied =
        consistency == Consistency::Stale && api.session.reports_applied_revision();
    let applied = reports_applied.then_some(read.page.applied);

    let omits_fields = read.omits_fields;
    let mut response = if is_count_only {
        count_response(&read.page)
    } else {
        entries_response(api, read, &query).await?
    };
    headers::set_applied_revision(response.headers_mut(), applied);
    if omits_fields {
        headers::no_store(response.headers_mut());
    }
    Ok(response)
}

async fn entries_response(
    api: &RequestContext<'_>,
    read: ReadRangeResult,
    query: &Query<'_>,
) -> Result<Response, ApiProblem> {
    let ReadRangeResult { mut page, reservation, .. } = read;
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
    page_response(api, listing, query).await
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
    let DelimitedPage { entries, prefixes, next, omits_fields, reservations } =
        api.session.read_delimited(folders).await?;

    let listing = PageContents {
        entries,
        prefixes: Some(prefixes),
        names_field: Vec::new(),
        next,
        reservations,
    };
    let mut response = page_response(api, listing, query).await?;
    if omits_fields {
        headers::no_store(response.headers_mut());
    }
    Ok(response)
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

/// Returns whether a hash with field TTLs is listed as a collection instead of as a JSON object.
fn wants_field_ttls(query: &Query<'_>) -> Result<bool, ApiProblem> {
    if !query.flag("field_ttls")? {
        return Ok(false);
    }

    let is_plain_listing = query.non_empty("delimiter").is_none()
        && query.get("preview").is_none()
        && !query.flag("count_only")?;
    if !is_plain_listing {
        return Err(bad_query(
            "field_ttls cannot be combined with delimiter, preview or count_only.".to_owned(),
        ));
    }
    Ok(true)
}
