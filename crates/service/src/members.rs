//! Which nodes hold the data together.

use kvstore_storage::MembershipChange;

use crate::{Permission, ServiceError, Session};

impl Session<'_> {
    /// Changes which nodes the cluster has.
    ///
    /// # Errors
    /// It can't be, or this node is not one of a cluster.
    pub async fn change_members(&self, change: MembershipChange) -> Result<(), ServiceError> {
        self.caller.check(Permission::Admin)?;
        tracing::info!(by = self.caller.name(), %change, "the cluster's nodes are to change");
        Ok(self.store.change_members(change).await?)
    }
}
