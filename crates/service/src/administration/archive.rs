//! Lets an operator request a snapshot of the continuous archive.

use kvstore_storage::StoreError;
use kvstore_structures::{Permission, ServiceError};

use crate::Session;

impl Session<'_> {
    /// Starts an archive snapshot in the background. The health response shows when it is complete.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator or this node does not write an archive.
    pub fn request_archive_snapshot(&self) -> Result<(), ServiceError> {
        self.caller.check(Permission::Admin)?;

        let is_started = self.archive.as_ref().is_some_and(|archive| archive.request_snapshot());
        if !is_started {
            let reason = "this node does not write an archive. Start the server with --archive, \
                and in a cluster send the request to the leader";
            return Err(StoreError::NotSupported(reason).into());
        }

        tracing::info!(by = self.caller.name(), "archive snapshot requested");
        Ok(())
    }
}
