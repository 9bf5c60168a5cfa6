//! Describes HTTP requests for the slow log.

use std::net::SocketAddr;

use http::Uri;
use kvstore_service::SlowRequest;
use kvstore_types::Key;

use crate::{
    operation::{ELEMENTS, KV, Operation},
    request::{key, query::percent_decode},
};

pub(crate) fn describe(
    operation: Operation,
    key: Option<&Key>,
    client: Option<SocketAddr>,
    token: &str,
) -> SlowRequest {
    SlowRequest {
        protocol: "http",
        operation: operation.name(),
        key: key.map(|key| key.as_str().into()),
        client,
        client_name: None,
        token: token.into(),
        commands: 1,
    }
}

/// Returns the key or prefix that a URI names. Other query parameters may hold secrets.
pub(crate) fn key_of(operation: Operation, uri: &Uri) -> Option<Key> {
    let key_in_path = [KV, ELEMENTS].iter().find_map(|prefix| uri.path().strip_prefix(prefix));
    // The path of a batch, `/kv/batch/`, looks like the path of a key.
    if let Some(key_in_path) = key_in_path
        && !key_in_path.is_empty()
        && operation != Operation::Batch
    {
        return key::from_path(key_in_path).ok();
    }

    let mut parameters = uri.query()?.split('&').filter_map(|pair| pair.split_once('='));
    let (_, text) = parameters.find(|(name, _)| ["key", "prefix", "start"].contains(name))?;

    let text = text.replace('+', " ");
    let bytes = percent_decode(&text).ok()?;
    Key::from_bytes(&bytes).ok()
}
