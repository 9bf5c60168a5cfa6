//! Sends the batches of an import to the server.
//!
//! `main_loop.rs` starts each batch once `in_flight.rs` allows it, and records the finished ones in
//! `stored_prefix.rs`. Depending on its content, a batch is sent by `items.rs`, `append.rs` or
//! `libraries.rs`, which all make their requests through `retrying.rs`. The conditional writes of an
//! import that follows Redis report their outcomes in `receipts.rs`.

mod append;
mod conditional_append;
pub(super) mod error;
mod in_flight;
mod items;
mod libraries;
pub(super) mod main_loop;
pub(super) mod receipts;
pub(super) mod rejection;
mod retrying;
mod stored_prefix;
