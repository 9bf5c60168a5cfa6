//! `GET /kv-store/schema/` serves the OpenAPI document as JSON or YAML.

mod simplified;
mod unions;

use std::{
    io,
    sync::{Mutex, PoisonError},
    thread,
};

use axum_core::extract::Request;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};

#[cfg(test)]
use crate::serializers::schemas;
use crate::{
    problem::{ApiProblem, ProblemKind},
    request::{accept, query::Query},
    response::{Response, headers},
    state::RequestContext,
};

/// The document that `make reference` generates from the handlers.
const JSON: &[u8] = include_bytes!("../../../openapi.json");
/// The media types with which a client can request YAML.
const YAML_MEDIA_TYPES: [&str; 4] =
    ["application/yaml", "application/x-yaml", "text/yaml", "application/vnd.oai.openapi"];

static YAML: ConvertedDocument = ConvertedDocument::new(|| Some(json_to_yaml(JSON)?.into()));
static SIMPLIFIED_JSON: ConvertedDocument = ConvertedDocument::new(|| simplified::simplify(JSON));
static SIMPLIFIED_YAML: ConvertedDocument =
    ConvertedDocument::new(|| Some(json_to_yaml(&simplified::simplify(JSON)?)?.into()));

/// Another form of the document, which is created when it is first requested.
struct ConvertedDocument {
    conversion: fn() -> Option<Vec<u8>>,
    converted: Mutex<Option<Bytes>>,
}

/// Converts JSON to YAML. It parses into a YAML value because that type keeps the order of keys,
/// whereas `serde_json::Value` sorts them.
pub(crate) fn json_to_yaml(json: &[u8]) -> Option<String> {
    let document: yaml_serde::Value = serde_json::from_slice(json).ok()?;
    yaml_serde::to_string(&document).ok()
}

/// Get the OpenAPI document
///
/// To generate a C# or Java client, add `?simplified=true` to the URL. The simplified document
/// describes the same operations without unions, which those generators handle badly.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/kv-store/schema/",
    tag = "documents",
    security(()),
    responses(
        (status = 200, description = "This API description in the OpenAPI 3.1 format", headers(("Vary")), content(
            (schemas::AnyObject = "application/json", examples(
                ("json" = (summary = "The start of the document", value = json!({ "openapi": "3.1.0", "info": { "title": "kvstore" } }))),
            )),
            (String = "application/yaml", examples(
                ("yaml" = (summary = "The start of the document", value = json!("openapi: 3.1.0\ninfo:\n  title: kvstore\n"))),
            )),
        )),
    ),
))]
pub(crate) async fn schema(
    _: &RequestContext<'_>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let query = Query::parse(request.uri().query(), &["simplified"])?;
    let is_simplified = query.flag("simplified")?;
    let prefers_yaml = YAML_MEDIA_TYPES
        .into_iter()
        .filter_map(|name| name.split_once('/'))
        .any(|(kind, subtype)| accept::prefers(request.headers(), kind, subtype));

    let mut response = if prefers_yaml && !query.requests_json {
        let body = if is_simplified { SIMPLIFIED_YAML.get()? } else { YAML.get()? };
        headers::uncacheable(StatusCode::OK, "application/yaml", body)
    } else {
        let body = if is_simplified { SIMPLIFIED_JSON.get()? } else { JSON.into() };
        headers::uncacheable(StatusCode::OK, "application/json", body)
    };

    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

impl ConvertedDocument {
    const fn new(conversion: fn() -> Option<Vec<u8>>) -> Self {
        Self { conversion, converted: Mutex::new(None) }
    }

    /// A failure is not remembered, because it can be temporary, such as a lack of threads.
    fn get(&self) -> Result<Bytes, ApiProblem> {
        let mut converted = self.converted.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(document) = &*converted {
            return Ok(document.clone());
        }

        let document = self.convert().map_err(|error| {
            let detail = "The OpenAPI document could not be converted. See the server log.";
            ApiProblem::new(ProblemKind::Internal, detail).cause(error)
        })?;
        Ok(converted.insert(document.into()).clone())
    }

    /// Runs the conversion on a temporary thread, so that the stack and heap memory that it uses are
    /// released when the thread exits.
    fn convert(&self) -> io::Result<Vec<u8>> {
        let converter =
            thread::Builder::new().name("document".to_owned()).spawn(self.conversion)?;
        let document = converter.join().ok().flatten();
        document.ok_or_else(|| io::Error::other("the embedded OpenAPI document is invalid"))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[test]
    fn failed_conversion_is_an_error_and_is_repeated() {
        static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
        let document = ConvertedDocument::new(|| match ATTEMPTS.fetch_add(1, Relaxed) {
            0 => None,
            1 => panic!("a failure for this test"),
            _ => Some("text".into()),
        });

        let results = [(); 4].map(|()| document.get().ok());
        assert_eq!(results, [None, None, Some("text".into()), Some("text".into())]);
        assert_eq!(ATTEMPTS.load(Relaxed), 3);
    }
}
