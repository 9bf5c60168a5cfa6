//! Accepts connections from other cluster nodes. A peer connects to the API port and sends an
//! HTTP/1.1 `Upgrade` request, so a node does not need a second address.
//!
//! This module handles only the upgrade. The storage tier implements the peer protocol and its
//! authentication.

use std::sync::Arc;

use axum_core::{body::Body, extract::Request};
use http::{HeaderValue, StatusCode, header};
use kvstore_net::ClientStream;

use crate::response::Response;

const PATH: &str = "/kv-store/v1/cluster/link/";
const PROTOCOL: &str = "kvstore-link";

/// A callback that takes ownership of an upgraded peer connection.
pub type PeerConnectionHandler = Arc<dyn Fn(ClientStream) + Send + Sync>;

/// Marks a response after which the connection switches from HTTP to the peer protocol.
#[derive(Clone)]
pub(crate) struct PeerUpgrade(pub(crate) PeerConnectionHandler);

/// Returns the `101 Switching Protocols` response if `request` asks for a peer connection.
pub(crate) fn upgrade_response(
    handler: Option<&PeerConnectionHandler>,
    request: &Request,
) -> Option<Response> {
    let handler = handler?;
    if request.uri().path() != PATH {
        return None;
    }

    let protocol = request.headers().get(header::UPGRADE)?;
    if protocol != PROTOCOL {
        return None;
    }

    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static(PROTOCOL));
    response.extensions_mut().insert(PeerUpgrade(Arc::clone(handler)));
    Some(response)
}
