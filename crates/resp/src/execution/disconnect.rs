//! Lets the executor notice that a client has left, although the executor has no socket.

use crate::{
    error::{ABANDONED, CommandError},
    limits::{DISCONNECT_CHECK_INTERVAL, DISCONNECT_GRACE},
};

/// Returns whether the client has stopped sending.
pub(crate) type DisconnectCheck<'a> = &'a (dyn Fn() -> bool + Sync);

/// The check for work that continues even if its client disconnects.
pub(crate) const IGNORE_DISCONNECT: DisconnectCheck<'static> = &|| false;

/// Remembers whether work has been stopped because its client disconnected.
#[derive(Default)]
pub(super) struct Abandonment {
    is_abandoned: bool,
}

impl Abandonment {
    pub(super) const fn has_happened(&self) -> bool {
        self.is_abandoned
    }

    /// Runs potentially slow work, and stops it if the client disconnects.
    pub(super) async fn while_connected<T, E: Into<CommandError>>(
        &mut self,
        is_disconnected: DisconnectCheck<'_>,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CommandError> {
        tokio::select! {
            biased;
            result = work => result.map_err(Into::into),
            () = wait_for_disconnect(is_disconnected) => {
                self.is_abandoned = true;
                Err(ABANDONED)
            }
        }
    }
}

/// Completes once the client has stopped sending and a grace period has passed.
async fn wait_for_disconnect(is_disconnected: DisconnectCheck<'_>) {
    while !is_disconnected() {
        tokio::time::sleep(DISCONNECT_CHECK_INTERVAL).await;
    }
    tokio::time::sleep(DISCONNECT_GRACE).await;
}
