//! Lets async tasks read from one snapshot of the engine. Each read runs on a reader thread.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_storage::{ReservedRead, StoreError, StoreSnapshot};
use kvstore_types::{Entry, Key, Page, RangeQuery, Timestamp};

use super::{EngineReader, reserved_bytes};
use crate::{
    engine::{Engine, EngineSnapshot},
    store::reader_threads::ReaderThreads,
};

impl<E: Engine> EngineReader<E> {
    pub async fn snapshot(
        &self,
        now: Timestamp,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        let threads = Arc::clone(&self.scans);
        let snapshot =
            self.read_from_disk(&threads, |_| 0, move |engine| engine.snapshot(now)).await?;
        Ok(snapshot.map(|snapshot| Arc::new(SnapshotReader { snapshot, threads }) as _))
    }
}

struct SnapshotReader {
    snapshot: Arc<dyn EngineSnapshot>,
    threads: Arc<ReaderThreads>,
}

#[async_trait]
impl StoreSnapshot for SnapshotReader {
    fn time(&self) -> Option<Timestamp> {
        Some(self.snapshot.time())
    }

    async fn read_many(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_values_and_headers(keys, keys.len()).await
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let snapshot = Arc::clone(&self.snapshot);
        let keys = keys.to_vec();
        self.threads.run(reserved_bytes, move || snapshot.get_many(&keys, value_count)).await
    }

    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        let snapshot = Arc::clone(&self.snapshot);
        let scan = scan.clone();
        self.threads.run(reserved_bytes, move || snapshot.read_range(&scan)).await
    }
}
