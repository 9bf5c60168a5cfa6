//! Lists in the OpenAPI document which headers each response has.

use http::Method;
use utoipa::openapi::{Header, Ref, RefOr, Response, path::Operation as OpenApiOperation};

use crate::operation::{ELEMENTS, Operation, Route};

/// Adds headers to each response of an operation. These are the headers declared by the handler and
/// those implied by the route and status.
pub(super) fn add_to_operation(operation: &mut OpenApiOperation, route: &Route) {
    let responses = &mut operation.responses.responses;
    let declared: Vec<String> = responses.values().flat_map(header_names).collect();

    for (status, response) in responses {
        let Ok(status) = status.parse::<u16>() else { continue };
        let RefOr::T(response) = response else { continue };

        let mut names: Vec<&str> = implied_headers(route, status);
        if status < 400 {
            names.extend(declared.iter().map(String::as_str));
        }
        response.headers =
            names.into_iter().map(|name| (name.to_owned(), reference(name))).collect();
    }
}

fn header_names(response: &RefOr<Response>) -> Vec<String> {
    match response {
        RefOr::T(response) => response.headers.keys().cloned().collect(),
        RefOr::Ref(_) => Vec::new(),
    }
}

/// Returns a reference to a header in the document's shared components.
fn reference(name: &str) -> RefOr<Header> {
    RefOr::Ref(Ref::new(format!("#/components/headers/{name}")))
}

/// Returns the headers that a response has because of its route and status.
fn implied_headers(route: &Route, status: u16) -> Vec<&'static str> {
    let mut names = vec!["Cache-Control", "X-Request-Id"];

    let is_problem = status >= 400;
    if is_problem || is_key_value_operation(route) {
        names.push("Vary");
    }
    if is_problem || !is_key_value_operation(route) {
        names.push("X-Content-Type-Options");
    }

    match status {
        401 => names.push("WWW-Authenticate"),
        429 | 503 => names.push("Retry-After"),
        415 if route.method == Method::PATCH => names.extend(["Accept-Encoding", "Accept-Patch"]),
        415 => names.push("Accept-Encoding"),
        _ => {}
    }

    if route.operation.is_write() {
        names.extend(write_headers(route, status));
    }
    if status == 201 {
        names.push("Location");
    }
    if !route.operation.is_write() && is_key_value_operation(route) && !is_on_elements(route) {
        names.extend(entry_read_headers(route, status));
    }
    if matches!(status, 206 | 416) {
        names.push("Content-Range");
    }
    names
}

fn write_headers(route: &Route, status: u16) -> Vec<&'static str> {
    let mut names = Vec::new();
    // A DELETE returns 200 only for a range delete, which has none of these headers.
    if route.method == Method::DELETE && status == 200 {
        return names;
    }

    // A write parses its key first, so only an error from the middleware lacks this header.
    if route.has_key() {
        names.push("KV-Key");
    }

    // Errors are not replayed, except for the 404 of a delete that found no key.
    let is_replayable = status < 400 || (route.method == Method::DELETE && status == 404);
    if route.takes_idempotency_key() && is_replayable {
        names.push("Idempotency-Replayed");
    }

    if route.has_key() && !is_on_elements(route) && matches!(status, 200 | 201 | 412) {
        names.push("ETag");
    }
    names
}

fn entry_read_headers(route: &Route, status: u16) -> Vec<&'static str> {
    let mut names = Vec::new();
    if matches!(status, 200 | 206 | 304 | 404) {
        names.push("KV-Applied-Revision");
    }
    if route.has_key() && matches!(status, 200 | 206 | 304 | 412) {
        names.push("ETag");
    }
    if route.has_key() && matches!(status, 200 | 206) {
        names.push("Accept-Ranges");
    }
    names
}

/// Returns whether the operation reads or writes keys. These are the operations that can be shed
/// under load, except for the usage report.
fn is_key_value_operation(route: &Route) -> bool {
    route.operation.can_be_shed() && route.operation != Operation::ReadUsage
}

/// Returns whether the route is for the elements of a collection, which have no ETags, byte ranges
/// or stale reads.
fn is_on_elements(route: &Route) -> bool {
    route.path.starts_with(ELEMENTS)
}
