//! Tests how the client handles responses, using a scripted mock server.

mod folded_headers;
mod outcomes;
mod paths;
mod retries;
mod scripted;
