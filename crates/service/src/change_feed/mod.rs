//! The change feed for clients, and the published messages that it carries.

pub(crate) mod changes;
pub(crate) mod channel;
pub(crate) mod message_keys;
pub(crate) mod messages;
mod received_messages;
