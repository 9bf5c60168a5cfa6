//! Tests how the client handles responses, using a scripted mock server.

mod field_ttls;
mod outcomes;
mod paths;
mod retries;
mod scripted;
