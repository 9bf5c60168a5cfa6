//! `POST /read/` reads multiple keys, by default from one consistent snapshot.

use axum_core::extract::Request;
use http::StatusCode;
use kvstore_service::ReadManyResult;
use kvstore_types::{Key, limits::READ_KEYS_MAX};
use serde_json::value::RawValue;

use super::read_value::consistency;
#[cfg(test)]
use crate::serializers::{examples, parameters, schemas};
use crate::{
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    request::{
        body::{self, BodyLimit},
        headers::expect_json,
        query::Query,
    },
    response::{Response, headers},
    serializers::{
        entry::{ArrayElement, array_body},
        json,
    },
    state::RequestContext,
};

/// Read multiple keys
///
/// Reads all keys from one consistent snapshot, unless `snapshot` is false. The response contains
/// an entry or null for each key, in request order.
///
/// On Citus, the response can contain part of a batch.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/kv-store/v1/read/",
    tag = "values",
    params(parameters::ReadManyOptions),
    request_body(content = schemas::ReadBody, description = "Up to 1,000 keys with up to 16 MiB of values, or a thirty-second of `--memory-mb` if that is less", examples(
        ("keys" = (summary = "Two keys", value = json!({ "keys": ["user:1", "user:2"] }))),
    )),
    responses(
        (status = 200, description = "An entry or null for each key", body = schemas::ManyAnswer, examples(
            ("found" = (
                summary = "The second key does not exist",
                value = json!({ "results": [examples::entry("user:1", "Ada", 1, 42), null] })
            )),
        )),
    ),
))]
pub(crate) async fn read_many(
    api: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (parts, body) = request.into_parts();
    let query = Query::parse(parts.uri.query(), &["consistency", "snapshot"])?;
    let consistency = consistency(&query)?;
    // Unlike other flags, `snapshot` defaults to true.
    let needs_snapshot =
        if query.get("snapshot").is_some() { query.flag("snapshot")? } else { true };
    expect_json(&parts.headers)?;

    let limit = BodyLimit { bytes: api.session.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, &parts.headers, body, limit).await?;
    let keys = parse_keys(&received.bytes)?;
    drop(received);
    // The slow log names the request by its first key.
    api.set_body_key(keys.first());

    let result = if needs_snapshot {
        api.session.read_many(&keys, consistency).await?
    } else {
        api.session.read_independently(&keys, consistency).await?
    };
    Ok(results_response(result))
}

fn results_response(result: ReadManyResult) -> Response {
    let ReadManyResult { entries, applied, omits_fields, reservation } = result;
    let expires = entries.iter().flatten().any(|entry| entry.header.expires_at.is_some());
    let elements = entries
        .into_iter()
        .map(|entry| entry.map_or(ArrayElement::Null, ArrayElement::Entry))
        .collect();
    let body = array_body(b"{\"results\":[".to_vec(), elements, b"]}".to_vec(), reservation);

    let mut response = headers::kv_json(StatusCode::OK, body);
    headers::set_applied_revision(response.headers_mut(), applied);
    // HTTP caches do not know the TTL, so they could serve an entry after it has expired.
    if expires || omits_fields {
        headers::no_store(response.headers_mut());
    }
    response
}

fn parse_keys(body: &[u8]) -> Result<Vec<Key>, ApiProblem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;

    let mut errors = ValidationErrors::default();
    let keys = collect_keys(text, &mut errors);
    if errors.count() == 0 {
        Ok(keys)
    } else {
        Err(ApiProblem::with_errors(ProblemKind::BadBody, errors))
    }
}

/// Returns the valid keys of a body, and adds everything that is invalid to `errors`.
fn collect_keys(text: &str, errors: &mut ValidationErrors) -> Vec<Key> {
    let Some([field]) = json::fields(text, "", &["keys"], errors) else { return Vec::new() };
    let Some(elements) = json::elements(field, "keys", READ_KEYS_MAX, too_many_keys, errors) else {
        return Vec::new();
    };

    let keys =
        elements.into_iter().enumerate().filter_map(|(index, raw)| parse_key(raw, index, errors));
    keys.collect()
}

fn parse_key(raw: &RawValue, index: usize, errors: &mut ValidationErrors) -> Option<Key> {
    let pointer = || format!("/keys/{index}");
    let json::JsonString(text) = json::field(raw, pointer, "a string", errors)?;

    match Key::new(&text) {
        Ok(key) => Some(key),
        Err(error) => {
            errors.push(pointer(), error.to_string());
            None
        }
    }
}

fn too_many_keys(count: usize) -> String {
    format!("contains {count} keys, but the limit is {READ_KEYS_MAX}")
}
