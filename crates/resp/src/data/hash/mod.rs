//! A small hash without field TTLs is stored as its document, the JSON object that HTTP clients
//! see. Any other hash is a [`Collection`](kvstore_service::Collection), which the service
//! implements.
//!
//! `document` has the parsed form of a document, `element` decodes its names and values, and `cache`
//! reads it from the view and writes it back.

pub(crate) mod cache;
pub(crate) mod document;
pub(crate) mod element;
