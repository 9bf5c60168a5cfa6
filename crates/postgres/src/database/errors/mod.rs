//! The errors of the database, and what they mean for a caller.

pub(super) mod classify;
pub(super) mod connect;
pub(super) mod query;
