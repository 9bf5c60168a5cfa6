//! `POST /read/`: many keys from one snapshot.

use axum::extract::Request;
use http::StatusCode;
use kvstore_service::ManyAnswer;
use kvstore_types::{Key, limits::READ_KEYS_MAX};

use super::read_value::consistency;
use crate::{
    problem::{Faults, Kind, Problem},
    request::{
        body::{self, Limit},
        headers::expect_json,
        query::Query,
    },
    response::{Response, headers},
    serializers::{
        entry::{Line, lines_body},
        examples, json, parameters, schemas,
    },
    state::Api,
};

/// Read many keys at once
///
/// The answer holds an entry or null for each key, in their order, from one snapshot.
#[utoipa::path(
    post,
    path = "/kv-store/v1/read/",
    tag = "values",
    params(parameters::Freshness),
    request_body(content = schemas::ReadBody, description = "Up to 1,000 keys", examples(
        ("keys" = (summary = "Two keys", value = json!({ "keys": ["user:1", "user:2"] }))),
    )),
    responses(
        (status = 200, description = "An entry or null for each key", body = schemas::ManyAnswer, examples(
            ("found" = (
                summary = "The second key is absent",
                value = json!({ "results": [examples::entry("user:1", "Ada", 1, 42), null] })
            )),
        )),
    ),
)]
pub(crate) async fn read_many(api: &Api<'_>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let query = Query::parse(parts.uri.query(), &["consistency"])?;
    let consistency = consistency(&query)?;
    expect_json(&parts.headers)?;
    let limit = Limit { bytes: api.service.limits().body_bytes_max, name: "max_body_bytes" };
    let received = body::receive(api, &parts.headers, body, limit).await?;
    let keys = parse_keys(&received.bytes)?;
    drop(received);
    let ManyAnswer { entries, applied, reservation } =
        api.service.read_many(&keys, consistency).await?;
    let expires = entries.iter().flatten().any(|entry| entry.header.expires_at.is_some());
    let lines = entries.into_iter().map(|entry| entry.map_or(Line::Null, Line::Entry)).collect();
    let body = lines_body(b"{\"results\":[".to_vec(), lines, b"]}".to_vec(), reservation);
    let mut response = headers::kv_json(StatusCode::OK, body);
    headers::applied(response.headers_mut(), applied);
    if expires {
        headers::no_store(response.headers_mut());
    }
    Ok(response)
}

fn parse_keys(body: &[u8]) -> Result<Vec<Key>, Problem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;
    let mut faults = Faults::default();
    let keys = keys(text, &mut faults);
    if faults.count() == 0 { Ok(keys) } else { Err(Problem::with_faults(Kind::BadItems, faults)) }
}

fn keys(text: &str, faults: &mut Faults) -> Vec<Key> {
    let Some([keys]) = json::members(text, "", &["keys"], faults) else { return Vec::new() };
    let too_long = |count| format!("it has {count} keys; the limit is {READ_KEYS_MAX}");
    let keys = json::elements(keys, "keys", READ_KEYS_MAX, too_long, faults).unwrap_or_default();
    let parsed = keys.into_iter().enumerate().filter_map(|(index, raw)| {
        let at = || format!("/keys/{index}");
        let json::Text(text) = json::member(raw, at, "a string", faults)?;
        Key::new(&text).map_err(|error| faults.push(at(), error.to_string())).ok()
    });
    parsed.collect()
}
