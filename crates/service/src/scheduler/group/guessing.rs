//! Decides whether a group may guess (see [`GuessedRun`]), and what follows from a wrong
//! guess. The transactions of a group see each other's writes, so a wrong guess discards all of their
//! results.

use std::time::Instant;

use kvstore_storage::Reservation;
use kvstore_structures::{GuessedRun, TransactionView, Verification};

use super::attempt::ReadSource;
use crate::{
    limits::SLOW_GUESSED_RUN_DIVISOR,
    scheduler::{Scheduler, transaction::BoxedTransaction},
};

/// Lets a group with scripts guess, unless one of its transactions has stopped doing so. Returns the
/// start of the run in that case.
pub(super) fn allow_guesses(
    view: &mut TransactionView,
    transactions: &[BoxedTransaction],
) -> Option<Instant> {
    if !transactions.iter().any(|transaction| transaction.spec().runs_scripts) {
        return None;
    }

    let allowances = transactions.iter().map(|transaction| transaction.guess_allowance());
    view.allow_guesses(allowances.min()?);
    view.may_guess().then(Instant::now)
}

/// Returns `None` if the results of the run are valid. Otherwise it discards them, and returns the
/// source for the next run, which takes over `memory` if it reuses the entries.
pub(super) async fn verify_guesses(
    scheduler: &Scheduler,
    run: Box<GuessedRun>,
    started: Instant,
    transactions: &mut [BoxedTransaction],
    memory: &mut Vec<Reservation>,
) -> Option<ReadSource> {
    if transactions.iter().all(|transaction| transaction.leaves_without_result()) {
        return None;
    }

    let reads = match run.verify(&*scheduler.views.store).await {
        Verification::Right => return None,
        Verification::Wrong(reads) => Some(reads),
        Verification::Failed => None,
    };
    for transaction in transactions.iter_mut() {
        transaction.discard_run();
    }

    let lost_time = started.elapsed();
    let was_slow = lost_time >= scheduler.views.time_limits.transaction / SLOW_GUESSED_RUN_DIVISOR;
    if !was_slow && let Some(mut reads) = reads {
        reads.keep(memory);
        return Some(ReadSource::DiscardedRun(reads));
    }

    // The next run reads each key when it needs it, and reports the errors of those reads.
    for transaction in transactions {
        transaction.stop_guessing(lost_time);
    }
    Some(ReadSource::Store)
}
