//! The entries that no client can read or write by their keys: the parts of collections, published
//! messages, the requests between nodes, the original names of shortened keys, and function libraries.

pub(crate) mod channel;
pub(crate) mod function_libraries;
pub(crate) mod long_names;
pub(crate) mod message_keys;
pub mod messages;
pub(crate) mod name_reads;
pub(crate) mod node_messages;
pub mod part_keys;
pub(crate) mod received_messages;
pub(crate) mod sides;
pub(crate) mod visible_page;
