//! Changes cluster membership.

use kvstore_storage::{MembershipChange, StoreError};
use kvstore_structures::{Permission, ServiceError};

use crate::Session;

impl Session<'_> {
    /// Adds or removes a cluster member, or transfers leadership.
    ///
    /// # Errors
    /// Fails if the change is not possible or this node is not part of a cluster.
    pub async fn change_members(&self, change: MembershipChange) -> Result<(), ServiceError> {
        self.caller.check(Permission::Admin)?;
        tracing::info!(by = self.caller.name(), %change, "cluster membership change requested");

        let no_cluster = StoreError::NotSupported("this node is not part of a cluster");
        let cluster = self.store.cluster().ok_or(no_cluster)?;
        Ok(cluster.change_members(change).await?)
    }
}
