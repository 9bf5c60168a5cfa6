//! Tests the Redis protocol: differential tests against a real Redis, invalid input, tokens, every
//! backend, crashes, and real client libraries.

pub(crate) mod access;
mod backends;
mod bad_input;
mod channels;
mod collection_templates;
pub(crate) mod collections;
mod contention;
mod damage;
mod differential;
mod disk_space;
mod durability;
mod exact_imports;
mod extremes;
mod family_templates;
mod flush;
mod free_space;
mod generator;
mod hashes;
mod hidden_errors;
mod idle;
mod import_reports;
mod listings;
mod log_growth;
mod long_names;
mod messages;
mod migration;
mod monitor_command;
mod monitoring;
mod near_limits;
mod neighbors;
mod over_http;
mod postgres_channels;
mod postgres_clock;
mod programs;
mod reserve;
mod round_trip;
mod saved_cursors;
mod script_library;
mod scripts;
mod shared_entries;
mod sizes;
mod subscribing;
pub(crate) mod wire;

pub(crate) use wire::{RespClient, port, start};
