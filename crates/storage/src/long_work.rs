//! Keeps large inputs from stalling an async worker. Parsing, checking or encoding a large input
//! takes many milliseconds, during which the worker's other connections would wait. Such work
//! therefore runs inside `block_in_place`, which hands the worker's other tasks to another thread.
//!
//! A *step* is one poll of the work's future, so a step ends whenever the work waits for anything.
//! Each step needs a *turn*, and there is one turn for each core. More concurrent steps would not
//! finish sooner, and every additional thread keeps memory in the allocator.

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
/// Processing this many items, rows or arguments takes about a millisecond.
pub const ITEMS_MIN: usize = 2_000;

/// Holds one permit for each turn. Waiters use `try_acquire` and `TURN_ENDED` instead of `acquire`.
/// The semaphore would assign a permit to a queued `acquire` future even if its task has stopped
/// polling it, and no other step could then use that permit.
static TURNS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));
static TURN_ENDED: Notify = Notify::const_new();

thread_local! {
    /// Whether this thread is running a step.
    static HAS_TURN: Cell<bool> = const { Cell::new(false) };
}

/// Awaits `work`. `is_long` is called before each step. If it returns `true`, the step waits for a
/// turn and then runs without stalling other tasks.
pub async fn run<T>(is_long: impl Fn() -> bool, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut pending_turn = None;

    poll_fn(|context| {
        let needs_turn = is_long() && can_begin_step();
        if !needs_turn {
            return work.as_mut().poll(context);
        }

        let turn = pending_turn.get_or_insert_with(|| Box::pin(next_turn()));
        let Poll::Ready(permit) = turn.as_mut().poll(context) else { return Poll::Pending };
        pending_turn = None;

        tokio::task::block_in_place(|| {
            let _step = LongStep::begin(Turn(Some(permit)));
            work.as_mut().poll(context)
        })
    })
    .await
}

/// Returns whether this thread can hand its tasks to another thread for a step.
fn can_begin_step() -> bool {
    // A nested call of `run` is part of the outer step. If it waited for a second turn, it could
    // wait forever for the turn that the outer step holds.
    if HAS_TURN.get() {
        return false;
    }

    // `block_in_place` panics on a single-threaded runtime, and outside a runtime no task can
    // stall.
    Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

async fn next_turn() -> SemaphorePermit<'static> {
    loop {
        // Subscribe first, so that a turn that ends directly after `try_acquire` is not missed.
        let ended = TURN_ENDED.notified();
        match TURNS.try_acquire() {
            Ok(permit) => return permit,
            Err(_) => ended.await,
        }
    }
}

/// The right to run one step. Dropping it lets the next step start.
struct Turn(Option<SemaphorePermit<'static>>);

impl Drop for Turn {
    fn drop(&mut self) {
        // Release the permit before waking the waiters, or they would find no free turn.
        drop(self.0.take());
        TURN_ENDED.notify_waiters();
    }
}

/// A step that is running on this thread. It ends when it is dropped, even during a panic.
struct LongStep {
    _turn: Arc<Turn>,
}

impl LongStep {
    /// Must be called inside `block_in_place`.
    fn begin(turn: Turn) -> Self {
        let turn = Arc::new(turn);
        hold_until_handoff_starts(Arc::clone(&turn));

        HAS_TURN.set(true);
        Self { _turn: turn }
    }
}

impl Drop for LongStep {
    fn drop(&mut self) {
        HAS_TURN.set(false);
    }
}

/// Keeps a turn in use until the blocking pool has started the handoff of the current step.
///
/// On entry, `block_in_place` queues a handoff: a job that takes over the worker's other tasks. The
/// blocking pool starts a new thread for that job unless a thread is idle. A short step can end
/// before the new thread runs. If the turn were free by then, the next step would again find no
/// idle thread and start yet another. A burst of uploads can start dozens of threads in this way,
/// whose allocator pages exceed the memory budget.
///
/// This function therefore queues a second job, which only drops its share of the turn. By default,
/// the pool starts jobs in the order in which they were queued, so the second job runs after the
/// handoff has started. Tokio does not guarantee that order, but another order could only cause
/// more threads, not a wrong result.
fn hold_until_handoff_starts(turn: Arc<Turn>) {
    tokio::task::spawn_blocking(move || drop(turn));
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
