//! Arguments shared by the client subcommands: connection options and write conditions.

pub(crate) mod hints;
mod local_credentials;
pub(crate) mod server;
pub(crate) mod transfer;
pub(crate) mod write_conditions;
