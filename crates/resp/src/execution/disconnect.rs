//! Lets the executor notice that a client has left, although the executor has no socket.

use crate::limits::{DISCONNECT_CHECK_INTERVAL, DISCONNECT_GRACE};

/// Returns whether the client has stopped sending.
pub(crate) type DisconnectCheck<'a> = &'a (dyn Fn() -> bool + Sync);

/// The check for work that continues even if its client disconnects.
pub(crate) const IGNORE_DISCONNECT: DisconnectCheck<'static> = &|| false;

/// Completes once the client has stopped sending and a grace period has passed.
pub(super) async fn wait_for_disconnect(is_disconnected: DisconnectCheck<'_>) {
    while !is_disconnected() {
        tokio::time::sleep(DISCONNECT_CHECK_INTERVAL).await;
    }
    tokio::time::sleep(DISCONNECT_GRACE).await;
}
