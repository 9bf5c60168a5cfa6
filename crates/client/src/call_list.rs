//! Converts requests to the body of a list of calls, and the list's response to their responses.

use std::collections::BTreeMap;

use bytes::Bytes;
use reqwest::{
    Request,
    header::{CONTENT_TYPE, HeaderMap, HeaderName},
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{ClientError, limits::CLIENT_CALL_BYTES_MAX, response::BufferedResponse};

#[derive(Serialize)]
struct WireCall<'a> {
    method: &'a str,
    path: &'a str,
    headers: BTreeMap<&'a str, &'a str>,
    /// The exact text is kept, because a retry outside a list must have the same hash.
    body: &'a RawValue,
}

#[derive(Deserialize)]
struct WireResults<'a> {
    #[serde(borrow)]
    responses: Vec<WireResult<'a>>,
}

#[derive(Deserialize)]
struct WireResult<'a> {
    status: u16,
    headers: BTreeMap<String, String>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

/// Returns a request to the server at `base_url` as a call. Returns `None` unless the request has
/// an idempotency key and a short JSON body.
pub(crate) fn encode_call(request: &Request, base_url: &str) -> Option<String> {
    let body = request.body()?.as_bytes()?;
    let is_json = request.headers().get(CONTENT_TYPE)? == "application/json";
    let is_repeatable = request.headers().contains_key("idempotency-key");
    if !is_json || !is_repeatable || body.len() > CLIENT_CALL_BYTES_MAX {
        return None;
    }

    let mut headers = BTreeMap::new();
    for (name, value) in request.headers() {
        headers.insert(name.as_str(), value.to_str().ok()?);
    }

    let call = WireCall {
        method: request.method().as_str(),
        path: request.url().as_str().strip_prefix(base_url)?,
        headers,
        body: serde_json::from_slice(body).ok()?,
    };
    serde_json::to_string(&call).ok()
}

pub(crate) fn encode_list(calls: &[&str]) -> String {
    format!("{{\"calls\":[{}]}}", calls.join(","))
}

/// Returns the response to each of the `count` calls of a list.
pub(crate) fn decode_responses(
    list: &BufferedResponse,
    count: usize,
) -> Result<Vec<BufferedResponse>, ClientError> {
    let WireResults { responses } = serde_json::from_slice(&list.body)
        .map_err(|error| ClientError::BadAnswer(format!("the body cannot be parsed: {error}")))?;
    if responses.len() != count {
        return Err(ClientError::BadAnswer(format!(
            "{count} calls were sent, but the response has {} results",
            responses.len()
        )));
    }

    responses.into_iter().map(decode_response).collect()
}

fn decode_response(result: WireResult<'_>) -> Result<BufferedResponse, ClientError> {
    let mut headers = HeaderMap::new();
    for (name, value) in result.headers {
        let invalid = || ClientError::BadAnswer(format!("the header {name:?} is invalid"));
        let parsed_name: HeaderName = name.parse().map_err(|_| invalid())?;
        let parsed_value = value.parse().map_err(|_| invalid())?;
        headers.try_insert(parsed_name, parsed_value).map_err(|_| invalid())?;
    }

    let body = Bytes::copy_from_slice(result.body.map_or("", RawValue::get).as_bytes());
    Ok(BufferedResponse { status: result.status, headers, body })
}
