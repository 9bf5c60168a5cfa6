//! Hands out the turns that limit how many steps of [long work](super) run at the same time. More
//! steps than cores would not finish sooner, and every additional thread keeps memory in the
//! allocator.

use std::{
    cell::Cell,
    num::NonZero,
    sync::{Arc, LazyLock},
};

use tokio::sync::{Notify, Semaphore, SemaphorePermit};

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

pub(crate) fn is_inside_step() -> bool {
    HAS_TURN.get()
}

pub(crate) async fn next_turn() -> SemaphorePermit<'static> {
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
pub(crate) struct LongStep {
    _turn: Arc<Turn>,
}

impl LongStep {
    /// Must be called inside `block_in_place`.
    pub(crate) fn begin(permit: SemaphorePermit<'static>) -> Self {
        let turn = Arc::new(Turn(Some(permit)));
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
