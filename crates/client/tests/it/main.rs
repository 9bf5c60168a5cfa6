//! Tests how the client handles responses, using a scripted mock server.

mod outcomes;
mod paths;
mod retries;
mod scripted;
