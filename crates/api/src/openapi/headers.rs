//! Adds the response headers to the OpenAPI document.

use http::Method;
use utoipa::openapi::{
    Components, Header, ObjectBuilder, Ref, RefOr, Response, Type,
    path::Operation as OpenApiOperation,
};

use crate::operation::{ELEMENTS, Operation, Route};

/// The definition of a response header.
struct ResponseHeader {
    name: &'static str,
    description: &'static str,
    example: &'static str,
}

const HEADERS: [ResponseHeader; 19] = [
    ResponseHeader {
        name: "Accept-Encoding",
        description: "Sent if the request body was encoded. The server accepts only unencoded \
            bodies.",
        example: "identity",
    },
    ResponseHeader {
        name: "Accept-Patch",
        description: "The media types that are accepted for a patch.",
        example: "application/merge-patch+json, application/json",
    },
    ResponseHeader {
        name: "Accept-Ranges",
        description: "`bytes` if the response body is the raw value, which supports range \
            requests.",
        example: "bytes",
    },
    ResponseHeader {
        name: "Cache-Control",
        description: "`no-store` for errors and for entries that expire, otherwise `no-cache`.",
        example: "no-cache",
    },
    ResponseHeader {
        name: "Content-Disposition",
        description: "The suggested file name for the backup.",
        example: "attachment; filename=\"kvstore-backup.tar\"",
    },
    ResponseHeader {
        name: "Content-Range",
        description: "The byte range in the response and the total size of the value.",
        example: "bytes 0-1023/146515",
    },
    ResponseHeader {
        name: "Content-Security-Policy",
        description: "Restricts the page to loading resources from this server.",
        example: "default-src 'none'; script-src 'self'",
    },
    ResponseHeader {
        name: "ETag",
        description: "The entry's revision in quotes. For a static file, a hash of its content.",
        example: "\"42\"",
    },
    ResponseHeader {
        name: "Idempotency-Replayed",
        description: "`true` if this is a replay of the original response for the idempotency key.",
        example: "true",
    },
    ResponseHeader {
        name: "KV-Applied-Revision",
        description: "The latest revision that this node has applied. Sent with \
            `consistency=stale`, except on PostgreSQL, where revisions are ordered only per key.",
        example: "42",
    },
    ResponseHeader {
        name: "KV-Key",
        description: "The percent-encoded key that the server received. If it differs from the \
            key that you sent, the path was rewritten in transit.",
        example: "fruit%2Fapple",
    },
    ResponseHeader {
        name: "Location",
        description: "The path of the created resource.",
        example: "/kv-store/v1/kv/fruit%2Fapple/",
    },
    ResponseHeader {
        name: "Preference-Applied",
        description: "`return=minimal` if the client requested a minimal response.",
        example: "return=minimal",
    },
    ResponseHeader {
        name: "Referrer-Policy",
        description: "Prevents the page from sending a `Referer` header.",
        example: "no-referrer",
    },
    ResponseHeader {
        name: "Retry-After",
        description: "The number of seconds to wait before retrying.",
        example: "1",
    },
    ResponseHeader {
        name: "Vary",
        description: "The request headers that the response depends on.",
        example: "Accept",
    },
    ResponseHeader {
        name: "WWW-Authenticate",
        description: "The authentication scheme to use for the token.",
        example: "Bearer realm=\"kvstore\"",
    },
    ResponseHeader {
        name: "X-Content-Type-Options",
        description: "Prevents browsers from guessing a type other than the one in `Content-Type`.",
        example: "nosniff",
    },
    ResponseHeader {
        name: "X-Request-Id",
        description: "Identifies the request in the server log. This is the ID that the client \
            sent. If it sent none, the server generates one for error responses.",
        example: "5f6c3ad20e9b7184-42",
    },
];

/// Adds the header definitions to the document's shared components.
pub(super) fn add_components(components: &mut Components) {
    for ResponseHeader { name, description, example } in HEADERS {
        let mut header = Header::new(ObjectBuilder::new().schema_type(Type::String));
        header.description = Some(description.to_owned());
        header.example = Some(example.into());
        components.headers.insert(name.to_owned(), RefOr::T(header));
    }
}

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
    let is_problem = status >= 400;
    // The operations that can be shed under load are those that read or write keys. All of them
    // except the usage report use the response headers of a key-value operation.
    let is_kv = route.operation.can_be_shed() && route.operation != Operation::ReadUsage;
    let is_write = route.operation.is_write();

    // A DELETE returns 200 only for a range delete, which does not support idempotency keys.
    let is_range_delete = route.method == Method::DELETE && status == 200;
    let is_single_key = route.has_key() && !is_range_delete;

    // The operations on elements have no ETags, byte ranges or stale reads.
    let is_entry = !route.path.starts_with(ELEMENTS);
    let is_entry_read = is_kv && !is_write && is_entry;

    // Errors are not replayed, except for the 404 of a delete that found no key.
    let is_delete_of_missing_key = route.method == Method::DELETE && status == 404;
    let is_replayable_status = !is_problem || is_delete_of_missing_key;
    let can_be_replayed = route.takes_idempotency_key() && !is_range_delete && is_replayable_status;

    // Each row has a condition and the headers that the response has if the condition holds.
    let groups: [(bool, &[&'static str]); 15] = [
        (true, &["Cache-Control", "X-Request-Id"]),
        (is_problem || is_kv, &["Vary"]),
        (is_problem || !is_kv, &["X-Content-Type-Options"]),
        (status == 401, &["WWW-Authenticate"]),
        (matches!(status, 429 | 503), &["Retry-After"]),
        (status == 415, &["Accept-Encoding"]),
        (route.method == Method::PATCH && status == 415, &["Accept-Patch"]),
        // A write parses its key first, so `KV-Key` is present on every response except for errors
        // from the middleware.
        (is_write && is_single_key, &["KV-Key"]),
        (can_be_replayed, &["Idempotency-Replayed"]),
        (is_write && is_single_key && is_entry && matches!(status, 200 | 201 | 412), &["ETag"]),
        (status == 201, &["Location"]),
        (is_entry_read && matches!(status, 200 | 206 | 304 | 404), &["KV-Applied-Revision"]),
        (is_entry_read && is_single_key && matches!(status, 200 | 206 | 304 | 412), &["ETag"]),
        (is_entry_read && is_single_key && matches!(status, 200 | 206), &["Accept-Ranges"]),
        (matches!(status, 206 | 416), &["Content-Range"]),
    ];

    groups
        .into_iter()
        .filter(|(applies, _)| *applies)
        .flat_map(|(_, names)| names)
        .copied()
        .collect()
}
