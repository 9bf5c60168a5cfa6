//! The errors of the database, and what they mean for a caller.

pub(crate) mod classify;
pub(crate) mod connect;
pub(crate) mod query;
