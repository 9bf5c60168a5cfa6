//! The caller of a transaction, whose permissions the view checks for each key.

pub(crate) mod caller;
pub(crate) mod grant;
pub(crate) mod permission;
