//! Chooses where the transactions (*jobs*) of a bundle run, from their slowest `JobMode` and the
//! amount of their work:
//!
//! | Mode | Little work | Heavy work |
//! |---|---|---|
//! | `Quick` (known to be short) | Async worker | `heavy_writes` pool |
//! | `Trial` (may be slow) | Async worker | `blocking` pool |
//! | `Thread` or `Alone`, or any mode on a snapshot | `blocking` pool | `blocking` pool |

use super::{
    group::read_source::declared_keys,
    next_step::JobMode,
    spec::ReadRequirement,
    threads::{ThreadPool, ThreadPools},
    transaction::TransactionJob,
    view::TransactionView,
};

pub(super) enum Executor<'a> {
    /// The current runtime thread, which must not block.
    AsyncWorker,
    Pool(&'a ThreadPool),
}

pub(super) fn choose_executor<'a>(
    threads: &'a ThreadPools,
    view: &TransactionView,
    jobs: &[TransactionJob],
) -> Executor<'a> {
    let Some(slowest_mode) = jobs.iter().map(|job| job.state.mode).max() else {
        return Executor::AsyncWorker;
    };
    // Every read from a snapshot blocks.
    if view.snapshot.is_some() {
        return Executor::Pool(&threads.blocking);
    }

    match slowest_mode {
        JobMode::Quick | JobMode::Trial if !is_heavy(view, jobs) => Executor::AsyncWorker,
        JobMode::Quick => Executor::Pool(&threads.heavy_writes),
        JobMode::Trial | JobMode::Thread | JobMode::Alone => Executor::Pool(&threads.blocking),
    }
}

fn is_heavy(view: &TransactionView, jobs: &[TransactionJob]) -> bool {
    let steps = jobs.iter().map(|job| job.spec.steps).sum();
    let parsed_keys =
        declared_keys(jobs).filter(|(_, need)| *need == ReadRequirement::Value).map(|(key, _)| key);
    view.is_heavy_write(steps, parsed_keys)
}
