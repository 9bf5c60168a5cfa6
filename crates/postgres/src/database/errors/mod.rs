//! The errors of the database, and what they mean for a caller.
//!
//! `classify.rs` examines an error of the driver. `connect.rs` uses the result for errors that
//! occur while a connection is opened, and `query.rs` for the errors of statements.

pub(super) mod classify;
pub(super) mod connect;
pub(super) mod query;
