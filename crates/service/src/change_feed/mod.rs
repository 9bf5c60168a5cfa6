//! The change feed for clients, and the published messages that it carries.

pub(crate) mod changes;
