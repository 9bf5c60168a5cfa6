//! Sends values and elements in requests that fit the limits under which a server accepted them.
//!
//! JSON can make binary data six times as large, and a server may have a small `max_body_bytes`. A
//! request that is too large is therefore halved, and a single value or element travels as an
//! *attachment* of raw bytes.
//!
//! The form of a request depends on its content and on `REQUEST_JSON_BYTES_MAX`:
//!
//! - A single value or element within that size is sent as JSON, and as an attachment if the server
//!   rejects the JSON as too large.
//! - A larger value or element is sent as an attachment, and as JSON if the server does not support
//!   attachments.
//! - An append of several elements is halved recursively if it exceeds that size or the server
//!   rejects it as too large. A request with several items is left to the caller to halve.

mod append;
mod fallback;
mod items;

pub(crate) use self::fallback::is_idempotency_mismatch;
pub use self::{
    append::AppendTarget,
    fallback::is_body_too_large,
    items::{ItemsRequest, send_items},
};
