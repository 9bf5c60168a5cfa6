//! Runs the closures of tests on views of an in-memory store.

use std::{sync::Arc, time::Instant};

use kvstore_storage::{Budget, SystemClock, TimeLimits};
use kvstore_types::{Key, Outcome, limits};
use tokio::runtime::Handle;

use crate::{
    Caller, CollectionSettings, ServiceError, SharedPages, TransactionView, ViewError, ViewSource,
};

pub(crate) fn key(name: &str) -> Key {
    Key::new(name).unwrap()
}

pub(crate) fn source() -> ViewSource {
    let clock = Arc::new(SystemClock::default());
    let collections = CollectionSettings { page_bytes: 64, ..CollectionSettings::default() };
    ViewSource {
        store: kvstore_embedded::open_memory(clock.clone(), None).unwrap(),
        budget: Budget::default(),
        clock,
        value_bytes_max: limits::VALUE_BYTES_MAX_DEFAULT,
        written_bytes_max: limits::BODY_BYTES_MAX_DEFAULT,
        time_limits: TimeLimits::LONG,
        collections,
        shared_pages: Arc::new(SharedPages::new(collections.shared_pages_bytes)),
    }
}

/// Runs a closure as the only transaction of the store, and commits its writes if it succeeds.
pub(crate) async fn transact<T: Send + 'static>(
    source: &ViewSource,
    body: impl FnOnce(&mut TransactionView) -> Result<T, ViewError> + Send + 'static,
) -> Result<T, ServiceError> {
    let mut view = source.view(Caller::unrestricted(), 1);
    view.set_runtime(Some(Handle::current()));

    let run = move || {
        let mut result = None;
        let closure = |view: &mut _| result.insert(body(view)).is_ok();
        let run = view.run_transaction(Caller::unrestricted(), Instant::now(), None, closure);
        (run.and(result.unwrap()), view.into_commit())
    };
    let (result, commit) = tokio::task::spawn_blocking(run).await.unwrap();

    if let Some(batch) = commit.batch.unwrap() {
        let outcome = source.store.write(Arc::new(batch)).await.unwrap();
        assert!(matches!(outcome, Outcome::Applied(_) | Outcome::Unchanged), "{outcome:?}");
    }
    Ok(result?)
}
