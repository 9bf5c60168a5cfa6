//! Arguments that the verbs of a client share: which server, and on what condition a write is made.

pub(crate) mod server;
pub(crate) mod transfer;
pub(crate) mod write_conditions;
