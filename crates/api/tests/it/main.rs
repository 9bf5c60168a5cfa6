//! Integration tests for the HTTP API. They use a real server on a loopback port, an in-memory
//! store, and a client that writes raw HTTP.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests and their helpers may panic on failure"
)]

mod access;
mod admission;
mod attachments;
mod backup;
mod bad_input;
mod batches;
mod calls;
mod conditions;
mod django_clients;
mod documents;
mod elements;
mod failures;
mod fast_path;
mod folders;
mod generated_clients;
mod grants;
mod hardening;
mod json_values;
mod links;
mod memory;
mod origins;
mod patches;
mod permissions;
mod previews;
mod ranges;
mod reading_many;
mod restores;
mod serving;
mod support;
mod token_refresh;
mod values;
mod web_pages;
