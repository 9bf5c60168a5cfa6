//! Parses the body of `POST /calls/` into HTTP requests.

use axum_core::{body::Body, extract::Request};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, header};
use kvstore_types::limits::HEADERS_MAX;
use serde_json::value::RawValue;

use super::json::{self, JsonString};
use crate::{
    limits::{CALLS_MAX, HEADER_BYTES_MAX},
    problem::{ApiProblem, ProblemKind, ValidationErrors},
    response::headers::JSON,
};

const METHODS: [Method; 6] =
    [Method::GET, Method::HEAD, Method::PUT, Method::PATCH, Method::POST, Method::DELETE];

/// The headers that a call may set. All others describe the connection or the sender.
const CALL_HEADERS: [&str; 14] = [
    "accept",
    "content-type",
    "idempotency-key",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "kv-import",
    "kv-undo",
    "prefer",
    "range",
    "upstash-encoding",
    "x-request-id",
];

/// Returns the calls in the order of the list.
///
/// # Errors
/// Fails if the body is not JSON, or if any call cannot be expressed as an HTTP request.
pub(crate) fn parse_calls(body: &[u8]) -> Result<Vec<Request>, ApiProblem> {
    let text = json::text(body)?;
    json::check_syntax(text)?;

    let mut errors = ValidationErrors::default();
    match calls(text, &mut errors) {
        Some(calls) if errors.count() == 0 => Ok(calls),
        _ => Err(ApiProblem::with_errors(ProblemKind::BadBody, errors)),
    }
}

fn calls(text: &str, errors: &mut ValidationErrors) -> Option<Vec<Request>> {
    let [calls] = json::fields(text, "", &["calls"], errors)?;
    let calls = json::elements(
        calls,
        "calls",
        CALLS_MAX,
        |count| format!("contains {count} calls, but the limit is {CALLS_MAX}"),
        errors,
    )?;

    let requests = calls.into_iter().enumerate().filter_map(|(index, raw)| {
        let mut parser = CallParser { at: format!("/calls/{index}"), errors };
        parser.call(raw)
    });
    Some(requests.collect())
}

/// Parses one call. A method that returns `None` has recorded an error.
struct CallParser<'a> {
    /// The JSON pointer to the call, for error messages.
    at: String,
    errors: &'a mut ValidationErrors,
}

impl CallParser<'_> {
    fn call(&mut self, raw: &RawValue) -> Option<Request> {
        let known = &["method", "path", "headers", "body", "encoding"];
        let [method, path, headers, body, encoding] =
            json::fields(raw.get(), &self.at, known, self.errors)?;

        let head_bytes: usize = [path, headers].iter().flatten().map(|raw| raw.get().len()).sum();
        if head_bytes > HEADER_BYTES_MAX {
            let detail = format!("the path and the headers exceed {HEADER_BYTES_MAX} bytes");
            self.errors.push(&*self.at, detail);
            return None;
        }

        let method = self.method(method);
        let uri = self.uri(path);
        let mut headers = self.headers(headers)?;
        let bytes = self.body(body, encoding)?;

        if body.is_some() {
            headers.insert(header::CONTENT_LENGTH, bytes.len().into());
        }
        // A body without `encoding` is JSON.
        if body.is_some() && encoding.is_none() {
            headers.entry(header::CONTENT_TYPE).or_insert(JSON);
        }

        let body = if bytes.is_empty() { Body::empty() } else { Body::from(bytes) };
        let mut request = Request::new(body);
        *request.method_mut() = method?;
        *request.uri_mut() = uri?;
        *request.headers_mut() = headers;
        Some(request)
    }

    fn method(&mut self, raw: Option<&RawValue>) -> Option<Method> {
        let JsonString(name) = self.string(raw, "method")?;
        let method = METHODS.into_iter().find(|method| method.as_str() == name);
        if method.is_none() {
            return self.reject("method", "must be GET, HEAD, PUT, PATCH, POST or DELETE");
        }
        method
    }

    fn uri(&mut self, raw: Option<&RawValue>) -> Option<Uri> {
        let JsonString(path) = self.string(raw, "path")?;

        // The parser would silently drop a fragment.
        if path.starts_with('/')
            && !path.contains('#')
            && let Ok(uri) = path.parse()
        {
            return Some(uri);
        }
        self.reject("path", "must be a percent-encoded path such as /kv-store/v1/kv/a/")
    }

    fn headers(&mut self, raw: Option<&RawValue>) -> Option<HeaderMap> {
        let mut headers = HeaderMap::with_capacity(8);
        let Some(raw) = raw else { return Some(headers) };
        let Some(fields) = json::string_fields(raw.get()) else {
            return self.reject("headers", "must be an object whose values are strings");
        };

        // One header beyond the limit gets the call rejected, and further ones would only use memory.
        for (JsonString(name), JsonString(value)) in fields.into_iter().take(HEADERS_MAX + 1) {
            if let Err(detail) = append_header(&mut headers, &name, &value) {
                self.errors.push(json::pointer(&json::pointer(&self.at, "headers"), &name), detail);
            }
        }
        Some(headers)
    }

    /// Returns the bytes of the call's body. A JSON body keeps its exact text, so it has the same
    /// size and hash as in a direct request.
    fn body(&mut self, body: Option<&RawValue>, encoding: Option<&RawValue>) -> Option<Vec<u8>> {
        if encoding.is_none() {
            return Some(body.map_or("", RawValue::get).into());
        }

        let JsonString(encoding) = self.string(encoding, "encoding")?;
        if encoding != "base64" {
            return self.reject("encoding", "must be base64");
        }

        let JsonString(text) = self.string(body, "body")?;
        match STANDARD.decode(&*text) {
            Ok(bytes) => Some(bytes),
            Err(_) => self.reject("body", "is not valid base64"),
        }
    }

    fn string<'r>(&mut self, raw: Option<&'r RawValue>, name: &str) -> Option<JsonString<'r>> {
        json::required_field(raw, &self.at, name, "a string", self.errors)
    }

    fn reject<T>(&mut self, name: &str, detail: &str) -> Option<T> {
        self.errors.push(json::pointer(&self.at, name), detail);
        None
    }
}

fn append_header(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), String> {
    let Some(name) = CALL_HEADERS.into_iter().find(|known| known.eq_ignore_ascii_case(name)) else {
        return Err(format!("a call may set only the headers {}", CALL_HEADERS.join(", ")));
    };
    let value = HeaderValue::from_str(value.trim_matches([' ', '\t']))
        .map_err(|_| "contains a character that is not allowed in an HTTP header")?;

    headers.append(HeaderName::from_static(name), value);
    Ok(())
}
