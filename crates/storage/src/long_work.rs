//! Keeps large inputs from stalling an async worker. Parsing, checking or encoding one of them takes
//! many milliseconds, during which the worker's other connections would wait. The worker therefore
//! hands its tasks to another thread first.
//!
//! Only one step of long work runs for each core. More would not finish sooner, and every additional
//! thread keeps memory in the allocator. A step gives up its turn whenever it waits for anything.

use std::{
    cell::Cell,
    future::poll_fn,
    num::NonZero,
    pin::pin,
    sync::{Arc, LazyLock},
    task::Poll,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{Notify, Semaphore, SemaphorePermit},
};

/// Processing a message of this size takes about a millisecond.
pub const BYTES_MIN: usize = 256 << 10;
/// So does processing this many items, rows or arguments.
pub const ITEMS_MIN: usize = 2_000;

/// Callers use only `try_acquire`, because a queued future that is no longer polled keeps a permit.
static TURNS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));
static TURN_ENDED: Notify = Notify::const_new();

thread_local! {
    static HAS_TURN: Cell<bool> = const { Cell::new(false) };
}

/// Awaits `work`. Each of its steps at which `is_long` returns `true` stalls no other task.
pub async fn run<T>(is_long: impl Fn() -> bool, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut waiting = None;

    poll_fn(|context| {
        if !is_long() || HAS_TURN.get() || !has_workers() {
            return work.as_mut().poll(context);
        }

        let turn = waiting.get_or_insert_with(|| Box::pin(next_turn()));
        let Poll::Ready(permit) = turn.as_mut().poll(context) else { return Poll::Pending };
        waiting = None;

        tokio::task::block_in_place(|| {
            let _step = LongStep::begin(Turn(Some(permit)));
            work.as_mut().poll(context)
        })
    })
    .await
}

fn has_workers() -> bool {
    Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

async fn next_turn() -> SemaphorePermit<'static> {
    loop {
        let ended = TURN_ENDED.notified();
        match TURNS.try_acquire() {
            Ok(permit) => return permit,
            Err(_) => ended.await,
        }
    }
}

/// The right to run one step. Dropping it lets the next one start.
struct Turn(Option<SemaphorePermit<'static>>);

impl Drop for Turn {
    fn drop(&mut self) {
        drop(self.0.take());
        TURN_ENDED.notify_waiters();
    }
}

/// A step that is running on this thread. It ends when it is dropped, even during a panic.
struct LongStep {
    _turn: Arc<Turn>,
}

impl LongStep {
    /// Call this inside `block_in_place`, which has asked the blocking pool for a thread by then.
    fn begin(turn: Turn) -> Self {
        let turn = Arc::new(turn);

        // A short step can end before that thread runs, and each further step would then start
        // another one. The pool works in order, so this task keeps the turn until it has caught up.
        let shared_turn = Arc::clone(&turn);
        tokio::task::spawn_blocking(move || drop(shared_turn));

        HAS_TURN.set(true);
        Self { _turn: turn }
    }
}

impl Drop for LongStep {
    fn drop(&mut self) {
        HAS_TURN.set(false);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
            mpsc,
        },
        time::Duration,
    };

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_every_step_of_long_work() {
        let work = async {
            for _ in 0..2 {
                let (sender, receiver) = mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(30)).expect("the other task should run");
                tokio::task::yield_now().await;
            }
        };
        tokio::spawn(run(|| true, work)).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn nested_work_finishes_with_one_step_for_each_core() {
        let cores = std::thread::available_parallelism().unwrap().get();
        let running = Arc::new(AtomicUsize::new(0));
        let start = |_| {
            let running = Arc::clone(&running);
            let work = async move {
                for _ in 0..20 {
                    assert!(running.fetch_add(1, Ordering::SeqCst) < cores);
                    std::thread::yield_now();
                    running.fetch_sub(1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                }
            };
            tokio::spawn(run(|| true, run(|| true, work)))
        };
        for task in Vec::from_iter((0..8 * cores).map(start)) {
            tokio::time::timeout(Duration::from_secs(60), task).await.unwrap().unwrap();
        }
    }

    /// The pool's only thread is busy, as if new threads could not get a core.
    #[test]
    fn short_steps_do_not_outrun_the_blocking_pool() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).max_blocking_threads(1).build().unwrap();
        let (release, released) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());

        let test = async move {
            let steps = AtomicUsize::new(0);
            let mut work = pin!(run(|| true, async {
                while steps.fetch_add(1, Ordering::SeqCst) < 1_000 {
                    tokio::task::yield_now().await;
                }
            }));
            for _ in 0..1_000 {
                let _ = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await;
            }
            let early_steps = steps.load(Ordering::SeqCst);

            drop(release);
            work.await;
            early_steps
        };
        let early_steps = runtime.block_on(runtime.spawn(test)).unwrap();
        assert!(
            early_steps <= std::thread::available_parallelism().unwrap().get(),
            "{early_steps}"
        );
    }

    #[tokio::test]
    async fn runtime_with_one_thread_runs_long_work_in_place() {
        assert_eq!(run(|| true, async { 7 }).await, 7);
    }
}
