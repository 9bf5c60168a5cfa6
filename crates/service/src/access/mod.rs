//! Authentication and authorization: tokens, permissions and signed URLs.

pub(crate) mod access_document;
pub(crate) mod caller;
pub(crate) mod caller_cache;
pub(crate) mod grant;
mod manage_tokens;
pub(crate) mod permission;
mod reload_tokens;
mod signed_urls;
pub(crate) mod tokens;
