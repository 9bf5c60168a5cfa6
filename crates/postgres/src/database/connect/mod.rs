//! Opens connections to the database, and cancels their statements.

pub(crate) mod cancel;
pub(crate) mod connection_string;
pub(crate) mod target;
pub(crate) mod tls;
