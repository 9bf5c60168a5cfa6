//! Response headers in the OpenAPI document.

use http::Method;
use utoipa::openapi::{
    Components, Header, ObjectBuilder, Ref, RefOr, Response, Type,
    path::Operation as OpenApiOperation,
};

use crate::operation::Route;

/// The headers, with their meanings and an example.
#[rustfmt::skip]
const HEADERS: [(&str, &str, &str); 19] = [
    ("Accept-Encoding", "The codings that a body may have: none. Where it has one", "identity"),
    ("Accept-Patch", "The media types that a patch may have", "application/merge-patch+json, application/json"),
    ("Accept-Ranges", "`bytes` where the answer is the value itself, of which a part can be asked for", "bytes"),
    ("Cache-Control", "`no-cache`, or `no-store` for what expires and for problems", "no-cache"),
    ("Content-Disposition", "Of a backup: a name to save it under", "attachment; filename=\"kvstore-backup.tar\""),
    ("Content-Range", "Which bytes these are, and how many the value has", "bytes 0-1023/146515"),
    ("Content-Security-Policy", "Of a page: it loads from this server and from nowhere else", "default-src 'none'; script-src 'self'"),
    ("ETag", "The revision, in quotes; of a file, a hash", "\"42\""),
    ("Idempotency-Replayed", "`true` where this is the first answer under the idempotency key, given again", "true"),
    ("KV-Applied-Revision", "With `consistency=stale`: what this node has applied", "42"),
    ("KV-Key", "The key, percent-encoded. A client that sent another one knows that its path was rewritten on the way", "fruit%2Fapple"),
    ("Location", "The key's path", "/kv-store/v1/kv/fruit%2Fapple/"),
    ("Preference-Applied", "`return=minimal` where the short answer was asked for", "return=minimal"),
    ("Referrer-Policy", "Of a page", "no-referrer"),
    ("Retry-After", "Seconds after which to try again", "1"),
    ("Vary", "The answer depends on these headers of the request", "Accept"),
    ("WWW-Authenticate", "How to send the token", "Bearer realm=\"kvstore\""),
    ("X-Content-Type-Options", "The content is what Content-Type says", "nosniff"),
    ("X-Request-Id", "Names the request in the server's log: the id that was sent, or on a problem one of the server's own", "5f6c3ad20e9b7184-42"),
];

/// Adds the headers to the parts that the document shares.
pub(super) fn add_components(components: &mut Components) {
    for (name, description, example) in HEADERS {
        let mut header = Header::new(ObjectBuilder::new().schema_type(Type::String));
        header.description = Some(description.to_owned());
        header.example = Some(example.into());
        components.headers.insert(name.to_owned(), RefOr::T(header));
    }
}

/// Adds the headers of each answer: those that the operation's view names, and those that all of its kind have.
pub(super) fn add_to_operation(operation: &mut OpenApiOperation, route: &Route) {
    let responses = &mut operation.responses.responses;
    let header_names = |response: &RefOr<Response>| match response {
        RefOr::T(response) => response.headers.keys().cloned().collect(),
        RefOr::Ref(_) => Vec::new(),
    };
    let declared: Vec<String> = responses.values().flat_map(header_names).collect();
    for (status, response) in responses {
        let (Ok(status), RefOr::T(response)) = (status.parse::<u16>(), response) else { continue };
        let declared = declared.iter().map(String::as_str).filter(|_| status < 400);
        let reference = |name: &str| RefOr::Ref(Ref::new(format!("#/components/headers/{name}")));
        response.headers = implied_headers(route, status)
            .into_iter()
            .chain(declared)
            .map(|name| (name.to_owned(), reference(name)))
            .collect();
    }
}

fn implied_headers(route: &Route, status: u16) -> Vec<&'static str> {
    let is_problem = status >= 400;
    let is_kv = route.operation.can_be_shed();
    let is_write = route.operation.is_write();
    // With 200, DELETE tells of a range, which takes no idempotency key.
    let is_range_delete = route.method == Method::DELETE && status == 200;
    let is_single_key = route.has_key() && !is_range_delete;
    let groups: [(bool, &[&'static str]); 15] = [
        (true, &["Cache-Control", "X-Request-Id"]),
        (is_problem || is_kv, &["Vary"]),
        (is_problem || !is_kv, &["X-Content-Type-Options"]),
        (status == 401, &["WWW-Authenticate"]),
        (matches!(status, 429 | 503), &["Retry-After"]),
        (status == 415, &["Accept-Encoding"]),
        (route.method == Method::PATCH && status == 415, &["Accept-Patch"]),
        // The key of a write is known before anything can go wrong but what every operation has in common.
        (is_write && is_single_key, &["KV-Key"]),
        (
            is_write
                && !is_range_delete
                && (!is_problem || (route.method == Method::DELETE && status == 404)),
            &["Idempotency-Replayed"],
        ),
        (is_write && is_single_key && matches!(status, 200 | 201 | 412), &["ETag"]),
        (status == 201, &["Location"]),
        (is_kv && !is_write && matches!(status, 200 | 206 | 304 | 404), &["KV-Applied-Revision"]),
        (is_kv && !is_write && is_single_key && matches!(status, 200 | 206 | 304 | 412), &["ETag"]),
        (is_kv && !is_write && is_single_key && matches!(status, 200 | 206), &["Accept-Ranges"]),
        (matches!(status, 206 | 416), &["Content-Range"]),
    ];
    groups
        .into_iter()
        .filter(|(applies, _)| *applies)
        .flat_map(|(_, names)| names)
        .copied()
        .collect()
}
