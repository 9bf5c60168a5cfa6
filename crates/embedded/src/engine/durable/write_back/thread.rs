//! The thread that runs write-back. Dropping `WriteBackThread` stops it.

use std::{sync::Arc, thread::JoinHandle};

use arc_swap::ArcSwap;

use super::{WhenFull, signal::WriteBackSignal};
use crate::{engine::durable::database::DatabaseGeneration, tables::StorageEngine};

pub(crate) struct WriteBackThread {
    signal: Arc<WriteBackSignal>,
    thread: Option<JoinHandle<()>>,
}

impl WriteBackThread {
    pub(crate) fn start<T: StorageEngine>(
        database: &Arc<ArcSwap<DatabaseGeneration<T>>>,
        signal: &Arc<WriteBackSignal>,
    ) -> std::io::Result<Self> {
        let database = Arc::clone(database);
        let thread_signal = Arc::clone(signal);

        let thread = std::thread::Builder::new()
            .name("write-back".into())
            .spawn(move || write_back_until_stopped(&database, &thread_signal))?;
        Ok(Self { signal: Arc::clone(signal), thread: Some(thread) })
    }
}

impl Drop for WriteBackThread {
    fn drop(&mut self) {
        self.signal.stop();

        let Some(thread) = self.thread.take() else { return };
        if thread.join().is_err() {
            tracing::error!("the write-back thread panicked");
        }
    }
}

fn write_back_until_stopped<T: StorageEngine>(
    database: &ArcSwap<DatabaseGeneration<T>>,
    signal: &WriteBackSignal,
) {
    while signal.wait() {
        let written = database.load_full().write_back(WhenFull::Wait);
        kvstore_storage::job_health::record("move logged writes to the storage engine", &written);
    }
}
