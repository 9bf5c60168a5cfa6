//! A small hash without field TTLs is a *document*, which is one entry with a JSON object. Any other
//! hash is a [`Collection`](kvstore_service::Collection), which the service implements.
//!
//! `document` has the parsed form of a document, `element` decodes its names and values, and `cache`
//! reads it from the view and writes it back.

pub(crate) mod cache;
pub(crate) mod document;
pub(crate) mod element;
