//! Runs disk reads on a small thread pool (`pool.rs`), which keeps async workers from blocking.
//!
//! The pool does not depend on any engine. Each read owns what it needs, so an idle thread never
//! keeps a data directory open.

mod pool;
mod queue;

use std::{sync::Arc, time::Duration};

use futures_util::future::try_join_all;
use kvstore_storage::{EngineError, RejectionReason, StoreError, limits::READ_WAIT_MS_MAX};
use tokio::{sync::oneshot, time::timeout};

use self::{pool::Pool, queue::ReadJob};
use crate::limits::{DIVIDED_LOOKUP_KEYS_MIN, DIVIDED_LOOKUP_THREADS_MAX};

/// A fixed number of reader threads and their queue.
pub(crate) struct ReaderThreads(Arc<Pool>);

impl ReaderThreads {
    pub(crate) fn start(name: &str, threads: usize) -> std::io::Result<Self> {
        let readers = Self(Arc::default());
        for number in 0..threads {
            readers.0.start_thread(format!("{name}-{number}"))?;
        }
        Ok(readers)
    }

    /// Runs a read on a pool thread. If the caller is canceled before the read starts, the read is
    /// removed from the queue and dropped. `size` returns the number of bytes in a result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        size: fn(&T) -> u64,
        read: impl FnOnce() -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (reply, result) = oneshot::channel();
        let number = self.0.enqueue(read_job(read, size, reply))?;
        let mut handle = QueuedReadHandle { pool: &self.0, number: Some(number) };

        let received = timeout(Duration::from_millis(READ_WAIT_MS_MAX), result).await;
        if received.is_ok() {
            // The read has left the queue, so dropping the handle must not count it as abandoned.
            handle.number = None;
        }

        match received {
            Ok(Ok(outcome)) => outcome.map_err(StoreError::from),
            Ok(Err(_)) => Err(StoreError::Read("the read was interrupted".into())),
            Err(_) => Err(RejectionReason::ReadTimeout.into()),
        }
    }

    /// Divides the lookups of some keys among the idle threads, so that their disk reads overlap.
    /// Returns the result of each part in order. A busy pool gets only one job, so dividing never
    /// fills the queue.
    pub(crate) async fn run_divided<K: Send + Sync + 'static, T: Send + 'static>(
        &self,
        keys: Vec<K>,
        look_up: impl Fn(&[K]) -> Result<T, EngineError> + Send + Sync + 'static,
    ) -> Result<Vec<T>, StoreError> {
        let count = keys.len();
        let useful_threads = (count / DIVIDED_LOOKUP_KEYS_MIN).min(DIVIDED_LOOKUP_THREADS_MAX);
        let idle_threads = self.0.state.lock().idle_threads();
        let threads = useful_threads.min(idle_threads).max(1);

        let shared = Arc::new((keys, look_up));
        let parts = (0..threads).map(|part| {
            let start = count * part / threads;
            let end = count * (part + 1) / threads;
            let shared = Arc::clone(&shared);
            self.run(unmeasured_size, move || {
                let (keys, look_up) = &*shared;
                let part_keys = keys.get(start..end).ok_or_else(|| {
                    EngineError::Read("a part of a lookup is out of range".into())
                })?;
                look_up(part_keys)
            })
        });
        try_join_all(parts).await
    }
}

impl Drop for ReaderThreads {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// Returns a job that runs `read` and sends its result, unless the caller has already left.
fn read_job<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, EngineError> + Send + 'static,
    size: fn(&T) -> u64,
    reply: oneshot::Sender<Result<T, EngineError>>,
) -> ReadJob {
    Box::new(move || {
        if reply.is_closed() {
            return 0;
        }

        let outcome = read();
        let bytes = outcome.as_ref().map_or(0, size);

        // Sending fails only if the caller is no longer waiting.
        let _ = reply.send(outcome);
        bytes
    })
}

/// The size function for results that are too small to matter.
const fn unmeasured_size<T>(_result: &T) -> u64 {
    0
}

/// A handle to a queued read. Dropping it removes the read from the queue.
struct QueuedReadHandle<'a> {
    pool: &'a Pool,
    /// `None` once the read has completed.
    number: Option<u64>,
}

impl Drop for QueuedReadHandle<'_> {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };

        // The read is dropped after the lock is released.
        let _read = self.pool.state.lock().queue.abandon(number);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use kvstore_storage::limits::READ_QUEUE_MAX;

    use super::{pool::LARGE_READ_BYTES, queue::ReadQueue, *};

    #[tokio::test]
    async fn panicking_read_returns_error_and_thread_survives() {
        let readers = ReaderThreads::start("test", 1).expect("a thread");
        let broken = readers
            .run(|_| 0, || -> Result<(), EngineError> { panic!("a read that panics") })
            .await;
        assert!(matches!(broken, Err(StoreError::Read(_))), "{broken:?}");
        assert_eq!(readers.run(|_| 0, || Ok(7)).await.expect("a result"), 7);
    }

    #[tokio::test]
    async fn thread_is_replaced_after_a_large_read() {
        let readers = ReaderThreads::start("test", 1).expect("a thread");
        let read = |size: fn(&_) -> u64| readers.run(size, || Ok(std::thread::current().id()));
        let first = read(|_| LARGE_READ_BYTES).await.expect("a result");
        assert_eq!(
            read(|_| LARGE_READ_BYTES + 1).await.expect("a result"),
            first,
            "the thread should survive a read that is not above the limit"
        );
        assert_ne!(read(|_| 0).await.expect("a result"), first);
    }

    #[tokio::test]
    async fn all_threads_read_concurrently() {
        const THREADS: usize = 4;
        let readers = ReaderThreads::start("test", THREADS).expect("threads");
        for _ in 0..100 {
            let barrier = Arc::new(std::sync::Barrier::new(THREADS));
            let one = || {
                let barrier = Arc::clone(&barrier);
                readers.run(
                    |_| 0,
                    move || {
                        barrier.wait();
                        Ok(())
                    },
                )
            };
            let all = futures_util::future::try_join_all((0..THREADS).map(|_| one()));
            timeout(Duration::from_secs(10), all)
                .await
                .expect("the reads should run concurrently")
                .expect("no error");
        }
    }

    #[tokio::test]
    async fn lookups_are_divided_among_idle_threads_and_keep_their_order() {
        for (threads, keys, parts) in [(16, 15, 1), (16, 16, 2), (16, 1_001, 8), (3, 100, 3)] {
            let readers = ReaderThreads::start("test", threads).expect("threads");
            while readers.0.state.lock().idle_threads() < threads {
                kvstore_testkit::pause().await;
            }

            // No part can finish before all of them have started.
            let barrier = std::sync::Barrier::new(parts);
            let divided = readers.run_divided(Vec::from_iter(0..keys), move |part| {
                barrier.wait();
                Ok(part.to_vec())
            });
            let found = divided.await.expect("the parts should run concurrently");
            assert_eq!(found.len(), parts);
            assert_eq!(found.concat(), Vec::from_iter(0..keys));
        }
    }

    /// Simulates a disk that starts one read per tick and takes 16 ticks per read. Returns the
    /// fraction of reads that finish in time, and the longest wait. Each client sends a new read
    /// when it gets a response or has waited for `patience` ticks. The first client never times
    /// out.
    fn simulate(clients: usize, patience: usize) -> (f64, usize) {
        const TICKS: usize = 6_000;
        let (mut queue, mut at_disk) = (ReadQueue::default(), std::collections::VecDeque::new());
        let submit = |queue: &mut ReadQueue, client: usize, now: usize| {
            (queue.push(Box::new(move || client as u64)), now)
        };
        let age = |client| (clients - client) * clients.min(patience) / clients;
        let mut pending: Vec<_> =
            (0..clients).map(|client| submit(&mut queue, client, patience - age(client))).collect();
        let (mut in_time, mut longest) = (0, 0);
        for now in patience..patience + TICKS {
            for (client, read) in pending
                .iter_mut()
                .enumerate()
                .skip(1)
                .filter(|(_, (_, since))| now - since >= patience)
            {
                queue.abandon(read.0);
                *read = submit(&mut queue, client, now);
            }
            let client = queue.next().expect("an overloaded disk")() as usize;
            at_disk.push_back((client, pending[client]));
            if at_disk.len() > 16
                && let Some((client, (_, since))) =
                    at_disk.pop_front().filter(|(client, read)| pending[*client] == *read)
            {
                (in_time, longest) = (in_time + 1, longest.max(now - since));
                pending[client] = submit(&mut queue, client, now);
            }
            longest = longest.max(now - pending[0].1);
        }
        (f64::from(in_time) / TICKS as f64, longest)
    }

    #[test]
    fn adaptive_lifo_keeps_goodput_high_under_overload() {
        for clients in [220, 300, 800] {
            let (goodput, longest) = simulate(clients, 200);
            assert!(
                goodput > 0.8 && longest <= 400,
                "{clients} clients: goodput {goodput}, the patient client waited {longest}"
            );
        }
        let (goodput, longest) = simulate(100, 200);
        assert!(
            goodput > 0.99 && longest <= 116,
            "without timeouts: goodput {goodput}, longest wait {longest}"
        );
    }

    #[tokio::test]
    async fn full_queue_rejects_reads_and_canceled_reads_are_dropped() {
        let readers = ReaderThreads::start("test", 1).expect("a thread");
        let (started, has_started) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let block = readers.run(
            |_| 0,
            move || {
                started.send(()).expect("the test should be waiting");
                released.recv().map_err(|error| EngineError::Read(error.to_string()))
            },
        );
        tokio::pin!(block);
        assert!(futures_util::poll!(&mut block).is_pending());
        has_started.recv().expect("the read should start");
        let held = Arc::new(());
        let read = || {
            let held = Arc::clone(&held);
            Box::pin(
                readers.run(|_| 0, move || Err::<(), _>(EngineError::Read(format!("{held:?}")))),
            )
        };
        let mut waiting: Vec<_> = (0..READ_QUEUE_MAX).map(|_| read()).collect();
        for one in &mut waiting {
            assert!(futures_util::poll!(one).is_pending());
        }
        let rejected = readers.run(|_| 0, || Ok(())).await;
        assert!(
            matches!(&rejected, Err(error) if error.rejection_reason() == Some(RejectionReason::ReadQueueFull)),
            "{rejected:?}"
        );
        // Cancel all waiting callers. Their reads must be dropped immediately and never run.
        drop(waiting);
        assert_eq!(
            Arc::strong_count(&held),
            1,
            "abandoned reads should release what they captured"
        );
        assert_eq!(readers.0.state.lock().queue.len(), 0, "abandoned reads should leave the queue");
        release.send(()).expect("the read should be waiting");
        block.await.expect("the first read should finish");
        let result = timeout(Duration::from_secs(10), readers.run(|_| 0, || Ok(7))).await;
        assert_eq!(result.expect("a result in time").expect("a result"), 7);
    }
}
