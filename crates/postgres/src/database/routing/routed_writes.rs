//! Gives the write queues of a routed store their legacy routes, revisions and leases.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::{Key, Revision};

use super::shards::Routes;
use crate::database::{errors::query::misrouted, lease::Lease, writes::records::WriteRouting};

pub(super) struct RoutedWrites {
    /// The shards refer to this value through their queues.
    routes: Weak<Routes>,
    /// This is `None` for the coordinator, whose writes take their own locks.
    lease: Option<Arc<ArcSwapOption<Lease>>>,
}

impl RoutedWrites {
    pub(super) fn for_coordinator(routes: &Arc<Routes>) -> Self {
        Self { routes: Arc::downgrade(routes), lease: None }
    }

    pub(super) fn for_shard(routes: &Arc<Routes>, lease: &Arc<ArcSwapOption<Lease>>) -> Self {
        Self { routes: Arc::downgrade(routes), lease: Some(Arc::clone(lease)) }
    }

    fn routes(&self) -> Result<Arc<Routes>, StoreError> {
        Ok(self.routes.upgrade().ok_or(RejectionReason::ShuttingDown)?)
    }
}

#[async_trait]
impl WriteRouting for RoutedWrites {
    fn legacy_route(&self, key: &Key) -> Result<String, StoreError> {
        let route = self.routes()?.shards.load().find(key)?.legacy_route.clone();
        Ok(route.unwrap_or_else(|| key.as_str().to_owned()))
    }

    fn lease(&self) -> Result<Option<Arc<Lease>>, StoreError> {
        let Some(lease) = &self.lease else { return Ok(None) };
        let lease = lease.load_full().filter(|lease| lease.is_valid());
        lease.map(Some).ok_or_else(|| misrouted("the node has no lease for the shard"))
    }

    async fn take_revisions(
        &self,
        count: usize,
        floor: Revision,
    ) -> Result<Vec<Revision>, StoreError> {
        self.routes()?.blocks.take(count, floor).await
    }
}
