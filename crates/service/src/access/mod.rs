//! The operations on [tokens](crate::tokens) and signed URLs.

pub(crate) mod caller_cache;
mod manage_tokens;
mod reload_tokens;
mod signed_urls;
