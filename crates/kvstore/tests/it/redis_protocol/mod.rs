//! Tests the commands and connections of the Redis protocol, on every backend.

pub(crate) mod access;
mod backends;
mod bad_input;
pub(crate) mod collections;
mod differential;
mod entry_cache;
mod extremes;
mod field_ttl_commands;
mod flush;
mod function_audit;
mod functions;
mod geo;
mod hashes;
mod idle;
mod large_reads;
mod listings;
pub(crate) mod long_names;
mod over_http;
mod pubsub;
mod redis_7_4;
mod saved_cursors;
mod script_library;
mod scripts;
mod shared_entries;
mod sort;
mod tracking;
mod transactions;
