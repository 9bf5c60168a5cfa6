//! What import, export and backup share: compression, going on after a break, and waiting for a server that went away.

pub(crate) mod compression;
pub(crate) mod files;
pub(crate) mod json;
pub(crate) mod resume_file;
pub(crate) mod retry;
pub(crate) mod table;
