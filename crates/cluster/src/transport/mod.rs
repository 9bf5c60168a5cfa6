//! Communication between nodes: peer connections, their authentication, and the encoding of
//! messages. `node/request_handler.rs` handles the requests that arrive.

pub(crate) mod batch_codec;
pub(crate) mod handshake;
pub(crate) mod messages;
pub(crate) mod node_status;
pub(crate) mod peer_connection;
pub(crate) mod peers;

pub(crate) mod value_codec;
