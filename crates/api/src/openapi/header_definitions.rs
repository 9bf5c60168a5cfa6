//! Describes each response header once, in the shared components of the OpenAPI document.

use utoipa::openapi::{Components, Header, ObjectBuilder, RefOr, Type};

/// The definition of a response header.
struct ResponseHeader {
    name: &'static str,
    description: &'static str,
    example: &'static str,
}

const HEADERS: [ResponseHeader; 20] = [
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
        description: "`no-store` for errors, for entries that expire and for hashes whose expired \
            fields are left out, otherwise `no-cache`.",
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
        description: "The entry's revision in quotes. For a static file, a hash of its content. A \
            read that leaves out expired fields of a hash has no ETag.",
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
        name: "X-Accel-Buffering",
        description: "Tells nginx to pass the response on without buffering it.",
        example: "no",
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
