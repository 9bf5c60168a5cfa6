//! Opens connections to the database, and cancels their statements.

pub(super) mod cancel;
pub(super) mod connection_string;
pub(super) mod target;
mod tls;
