//! The table of all problem types. Each row has the name of a `ProblemKind`, its HTTP status, the
//! suffix of its `type` URI, and its title.

use http::StatusCode;

macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $name:ident $status:ident $slug:literal $title:literal)*) => {
        /// The type of a problem.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ProblemKind { $($(#[doc = $doc])+ $name,)* }

        impl ProblemKind {
            /// All kinds, ordered by status.
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name),*];

            pub(crate) const fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)* }
            }

            /// Returns the suffix of the `type` URI.
            pub(crate) const fn slug(self) -> &'static str {
                match self { $(Self::$name => $slug,)* }
            }

            pub(crate) const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }

            /// Returns the doc comment, which explains the problem type in one sentence.
            #[cfg(test)]
            pub(super) const fn documentation(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),+),)* }
            }
        }
    };
}

// The doc comments become the "Meaning" column of `docs/reference/errors.md`. Titles cannot be
// reworded for this purpose, because they are part of the API.
kinds! {
    /// The request is malformed, for example because a header is missing, repeated or invalid.
    BadRequest BAD_REQUEST "bad-request" "The request can't be understood"
    /// The key in the request is not a valid key, or its percent-encoding is wrong.
    BadKey BAD_REQUEST "bad-key" "The key is not valid"
    /// A query parameter has an invalid value or is not accepted by this operation.
    BadQuery BAD_REQUEST "bad-query" "A query parameter is not valid"
    /// The request body could not be parsed as JSON.
    BadJson BAD_REQUEST "bad-json" "The body is not valid JSON"
    /// The request body failed validation, for example because a field is missing or has the wrong
    /// type.
    BadBody BAD_REQUEST "bad-body" "The body does not have the form that the operation takes"
    /// A precondition header, such as `If-Match`, is malformed or is not supported by this
    /// operation.
    BadCondition BAD_REQUEST "bad-condition" "A condition is not valid"
    /// A Redis command that was sent over HTTP failed. `detail` contains the Redis error.
    CommandFailed BAD_REQUEST "command-failed" "The Redis command returned an error"
    /// The request has no token, or its token or signed URL is invalid, expired or revoked.
    Unauthorized UNAUTHORIZED "unauthorized" "A valid token is needed"
    /// The token does not have permission for this operation or key.
    Forbidden FORBIDDEN "forbidden" "The caller does not have the right"
    /// A browser sent the request from a web page whose origin is not listed in
    /// `KVSTORE_CORS_ORIGINS`.
    CrossOrigin FORBIDDEN "cross-origin" "A page of another origin sent the request"
    /// The URL path does not match any API endpoint.
    UnknownPath NOT_FOUND "unknown-path" "There is nothing at this path"
    /// The key was never written, was deleted, or has expired.
    KeyNotFound NOT_FOUND "key-not-found" "The key does not exist"
    /// The token that the request tries to manage does not exist.
    TokenNotFound NOT_FOUND "token-not-found" "There is no token with this name"
    /// The endpoint exists but does not support this HTTP method.
    MethodNotAllowed METHOD_NOT_ALLOWED "method-not-allowed" "The path does not take this method"
    /// The client sent the request body too slowly or stopped sending it.
    BodyTimeout REQUEST_TIMEOUT "body-timeout" "The body did not arrive in time"
    /// The client started a request but did not finish sending its headers before the timeout.
    HeaderTimeout REQUEST_TIMEOUT "head-timeout" "The request headers did not arrive in time"
    /// The server is already running its maximum number of concurrent backups.
    TooManyBackups CONFLICT "backup-under-way" "Too many backups are in progress"
    /// The token could not be created or revoked, for example because its name is already in use or
    /// the token limit has been reached.
    TokenConflict CONFLICT "tokens-do-not-fit" "The tokens can't be changed so"
    /// The patch cannot be applied to the key's current value.
    PatchConflict CONFLICT "patch-does-not-fit" "The patch does not fit the value"
    /// The key does not hold a collection, or it holds a different type of collection than the
    /// request names. A raw read also gets this error if the key holds a large collection.
    WrongType CONFLICT "wrong-type" "The key holds another type of value"
    /// The cluster cannot make the requested change to its members in its current state.
    MembershipConflict CONFLICT "members-do-not-fit" "The membership change is not allowed"
    /// The changes after the change feed cursor are no longer retained, or the cursor belongs to a
    /// different store.
    ChangesPurged GONE "changes-purged" "The changes are not kept any more"
    /// The key's current state does not satisfy a precondition of the request, such as `If-Match`.
    PreconditionFailed PRECONDITION_FAILED "precondition-failed" "A condition did not hold"
    /// The request body, a value, or the total size of the requested values exceeds a size limit.
    TooLarge PAYLOAD_TOO_LARGE "too-large" "The request exceeds a size limit"
    /// The operation does not support the request's `Content-Type` or `Content-Encoding`.
    MediaType UNSUPPORTED_MEDIA_TYPE "unsupported-media-type"
        "The body has a media type that the operation does not take"
    /// The `Range` header asks only for bytes that the value does not have.
    RangeNotSatisfiable RANGE_NOT_SATISFIABLE "range-does-not-fit"
        "The range starts after the end of the value"
    /// The `Host` header names a host that `KVSTORE_ALLOWED_HOSTS` does not allow.
    WrongHost MISDIRECTED_REQUEST "wrong-host" "The request is for another host"
    /// An earlier request used the same `Idempotency-Key` with a different payload.
    IdempotencyMismatch UNPROCESSABLE_ENTITY "idempotency-mismatch"
        "The idempotency key was used for another request"
    /// The client sent more requests per second than its token allows.
    RateLimited TOO_MANY_REQUESTS "rate-limited" "The token's rate limit was exceeded"
    /// The request has more than 64 headers, or its request line and headers exceed 32 KiB. The
    /// response may have no body.
    HeadersTooLarge REQUEST_HEADER_FIELDS_TOO_LARGE "head-too-large" "The head is too large"
    /// The server hit a bug or could not read its data, and logged the cause with the `request_id`.
    Internal INTERNAL_SERVER_ERROR "internal" "An internal error occurred"
    /// The operation is not available in this deployment, such as a backup on PostgreSQL.
    NotSupported NOT_IMPLEMENTED "not-supported" "This store can't do that"
    /// The server rejected the request because it is at a capacity limit, which the [reason
    /// code](#reason-codes) identifies.
    Overloaded SERVICE_UNAVAILABLE "overloaded" "The server is overloaded"
    /// The node cannot serve the request in its current state, which the [reason
    /// code](#reason-codes) identifies.
    Unavailable SERVICE_UNAVAILABLE "unavailable" "The server is temporarily unavailable"
    /// The server could not confirm the write, so it [may or may not have been
    /// applied](../concepts.md#write-outcomes).
    OutcomeUnknown GATEWAY_TIMEOUT "outcome-unknown" "The outcome of the write is unknown"
    /// The write was rejected because disk space, inodes or a disk quota ran out.
    NoSpace INSUFFICIENT_STORAGE "no-space" "There is no disk space for the write"
}
