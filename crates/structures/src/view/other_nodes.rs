//! Lets a command find out whether other nodes on the same database have Redis clients.

use std::sync::Arc;

use super::{TransactionView, ViewError};

impl TransactionView {
    /// Returns whether there are Redis clients that [`Self::broadcast`] does not reach.
    ///
    /// # Errors
    /// Fails like [`Self::require_thread`], or if the store fails.
    pub fn has_unreachable_clients(&mut self) -> Result<bool, ViewError> {
        let store = Arc::clone(self.reader.store());
        let Some(presence) = store.client_presence() else { return Ok(false) };
        self.reader.wait_for(presence.has_other_nodes())
    }
}
