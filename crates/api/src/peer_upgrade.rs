//! Connections of other nodes of the cluster: HTTP/1.1 `Upgrade` on the port of the API, so that a node needs no second address.
//!
//! This file knows how such a connection begins. What the nodes say on it, and how they prove who they are, is the data tier's.

use std::sync::Arc;

use axum::{body::Body, extract::Request};
use http::{HeaderValue, StatusCode, header};
use kvstore_net::Stream;

use crate::response::Response;

const PATH: &str = "/kv-store/v1/cluster/link/";
const PROTOCOL: &str = "kvstore-link";

/// Takes a connection over.
pub type PeerConnectionHandler = Arc<dyn Fn(Stream) + Send + Sync>;

/// Marks an answer after which the connection is not HTTP any more.
#[derive(Clone)]
pub(crate) struct PeerUpgrade(pub(crate) PeerConnectionHandler);

/// The answer to a request for a link, if it is one.
pub(crate) fn upgrade_response(
    handler: Option<&PeerConnectionHandler>,
    request: &Request,
) -> Option<Response> {
    let handler = handler.filter(|_| request.uri().path() == PATH)?;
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
