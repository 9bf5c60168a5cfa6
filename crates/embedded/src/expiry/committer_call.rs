//! Lets the expiry sweeper run an action on the committer, which is the thread that applies all
//! writes, and wait for the result without delaying a shutdown.

use std::{
    sync::{
        Arc,
        mpsc::{RecvTimeoutError, SyncSender, sync_channel},
    },
    time::Duration,
};

use kvstore_storage::EngineError;

use crate::{
    commit::{committer::Committer, job::CommitterTask, queue::EnqueueError},
    util::stop_signal::StopSignal,
};

/// How often the sweeper checks for shutdown while it waits for the committer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The store has been dropped or is shutting down, so the sweeper must exit.
#[derive(Debug)]
pub(super) struct StoreClosed;

/// Runs `action` on the committer thread between two commit groups and waits for the result.
pub(super) fn run_on_committer<T: Send + 'static>(
    committer: &Committer,
    signal: &StopSignal,
    action: impl Fn() -> Result<T, EngineError> + Send + Sync + 'static,
) -> Result<Result<T, EngineError>, StoreClosed> {
    let action = Arc::new(action);
    let (reply, receiver) = sync_channel(1);

    loop {
        let task = replying_task(Arc::clone(&action), reply.clone());
        match committer.submit_task(task) {
            Ok(()) => break,
            Err(EnqueueError::Closed) => return Err(StoreClosed),
            Err(EnqueueError::Full) => pause(signal, POLL_INTERVAL)?,
        }
    }

    // The task now has the only sender, so the channel disconnects if the task is discarded.
    drop(reply);

    loop {
        match receiver.recv_timeout(POLL_INTERVAL) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Disconnected) => return Err(StoreClosed),
            Err(RecvTimeoutError::Timeout) if signal.is_stopped() => return Err(StoreClosed),
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
}

/// Returns a task that sends the result of `action` to `reply`. The committer also gets any error,
/// so that it can stop after a fatal one.
fn replying_task<T: Send + 'static>(
    action: Arc<impl Fn() -> Result<T, EngineError> + Send + Sync + 'static>,
    reply: SyncSender<Result<T, EngineError>>,
) -> CommitterTask {
    Box::new(move || {
        let result = action();
        let failure = result.as_ref().err().cloned();

        // Sending fails only if the sweeper is no longer waiting.
        let _ = reply.send(result);
        match failure {
            Some(error) => Err(error),
            None => Ok(()),
        }
    })
}

/// Sleeps for `duration`, but fails as soon as `signal` tells the sweeper to stop.
pub(super) fn pause(signal: &StopSignal, duration: Duration) -> Result<(), StoreClosed> {
    let is_running = signal.wait(duration);
    if is_running { Ok(()) } else { Err(StoreClosed) }
}
