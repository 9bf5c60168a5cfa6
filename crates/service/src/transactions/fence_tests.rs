//! Tests what happens to a read that needs a fence if the store does not commit that fence.

use std::sync::Arc;

use kvstore_storage::{Budget, RejectionReason, StoreError, TimeLimits};
use kvstore_structures::{Caller, ViewError};
use kvstore_types::{Expiry, Item, Key, Mutation, Projection, WriteBatch};

use super::test_store::{SteppedStore, StoreKind};
use crate::{Service, ServiceLimits};

/// Returns whether the read succeeds if every write fails with `error`.
async fn is_served_despite(kind: StoreKind, error: StoreError) -> bool {
    let key = Key::new("key").unwrap();
    let (store, mut writes) = SteppedStore::new(kind);
    let mutation = Mutation::put(vec![1].into(), Expiry::default());
    let put = WriteBatch::one(Item { key: key.clone(), mutation, condition: None }, None);
    store.inner.write(Arc::new(put)).await.unwrap();

    tokio::spawn(async move {
        while let Some(write) = writes.recv().await {
            drop(write.outcome.send(Err(error.clone())));
        }
    });

    let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
    let service = Service::new(store, Budget::default(), limits);
    let caller = Arc::clone(Caller::unrestricted());
    let read = service.read_snapshot(caller, vec![key.clone()], 0, move |view| {
        let value = view.get(&key, Projection::Full)?;
        view.fence_earlier_writes(&key)?;
        Ok::<_, ViewError>(value.is_some())
    });
    matches!(read.await, Ok(Ok(true)))
}

#[tokio::test]
async fn read_is_served_only_if_the_store_accepts_no_writes() {
    use RejectionReason::{DataDamaged, DatabaseReadOnly, DiskFull};

    for kind in [StoreKind::Local, StoreKind::Replicated, StoreKind::Remote] {
        for &reason in RejectionReason::ALL {
            let expected = matches!(reason, DataDamaged | DatabaseReadOnly | DiskFull);
            assert_eq!(is_served_despite(kind, reason.into()).await, expected, "{reason:?}");

            let unknown = reason.outcome_unknown("");
            assert!(!is_served_despite(kind, unknown).await, "{reason:?} with an unknown outcome");
        }
    }
}
