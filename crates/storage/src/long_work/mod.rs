//! Keeps large inputs from stalling an async worker. Parsing, checking or encoding a large input
//! takes many milliseconds, during which the worker's other connections would wait. Such work
//! therefore runs inside `block_in_place`, which hands the worker's other tasks to another thread.
//!
//! A *step* is one poll of the work's future, so a step ends whenever the work waits for anything.
//! Each step needs a *turn*, and there is one turn for each core (`turns.rs`).

mod turns;

use std::{future::poll_fn, pin::pin, task::Poll};

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::long_work::turns::{LongStep, is_inside_step, next_turn};

/// Processing a message of this size takes about a millisecond.
pub const BYTES_MIN: usize = 256 << 10;
/// Processing this many items, rows or arguments takes about a millisecond.
pub const ITEMS_MIN: usize = 2_000;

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
            let _step = LongStep::begin(permit);
            work.as_mut().poll(context)
        })
    })
    .await
}

/// Returns whether this thread can hand its tasks to another thread for a step.
fn can_begin_step() -> bool {
    // A nested call of `run` is part of the outer step. If it waited for a second turn, it could
    // wait forever for the turn that the outer step holds.
    if is_inside_step() {
        return false;
    }

    // `block_in_place` panics on a single-threaded runtime, and outside a runtime no task can
    // stall.
    Handle::try_current()
        .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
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
