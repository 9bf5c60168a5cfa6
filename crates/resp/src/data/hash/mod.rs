//! Hashes that are stored as JSON objects.

pub(crate) mod cache;
mod conversion;
pub(crate) mod document;
pub(crate) mod element;
mod index;
pub(crate) mod open;
mod plain;
