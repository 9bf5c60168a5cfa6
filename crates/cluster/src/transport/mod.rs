//! Communication between nodes: peer connections, their authentication, and the encoding and
//! handling of messages.

pub(crate) mod batch_codec;
pub(crate) mod handshake;
pub(crate) mod messages;
pub(crate) mod node_status;
pub(crate) mod peer_connection;
pub(crate) mod peers;
mod request_handler;
pub(crate) mod value_codec;
