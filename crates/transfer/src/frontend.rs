//! The interface through which an import or export reaches the program that runs it.
//!
//! This crate does not draw progress bars or install signal handlers. The caller provides both by
//! implementing [`Frontend`].

use std::{io, pin::Pin, sync::Arc};

use kvstore_client::ClientError;

use crate::amount::{ProgressAmount, ProgressTotal};

/// The services that an import or export needs from its caller.
pub trait Frontend {
    /// Starts reporting progress. `before` is the amount that an earlier, interrupted run already
    /// transferred.
    fn start_progress(
        &self,
        total: ProgressTotal,
        before: ProgressAmount,
    ) -> Box<dyn ProgressReporter>;

    /// Starts listening for requests to stop.
    ///
    /// # Errors
    /// Fails if the signal handlers cannot be installed.
    fn register_signals(&self) -> io::Result<Box<dyn StopSignals>>;

    /// Describes a failed request, including what the user can do about it.
    fn describe(&self, error: &ClientError) -> String;
}

/// Receives the progress of one import or export.
pub trait ProgressReporter {
    /// Reports the amount transferred so far.
    fn update(&mut self, amount: ProgressAmount);

    /// Reports the final amount, whether or not the transfer succeeded.
    fn end(&mut self, amount: ProgressAmount);

    /// Returns a handle for showing messages alongside the progress.
    fn message_sink(&self) -> Arc<dyn MessageSink>;
}

/// Shows messages to the user from any thread.
pub trait MessageSink: Send + Sync {
    fn show(&self, text: &str);
}

/// A source of requests to stop, such as SIGINT and SIGTERM.
pub trait StopSignals {
    /// Waits for the next request. Dropping the future must not lose a request.
    fn next(&mut self) -> Pin<Box<dyn Future<Output = ()> + '_>>;
}
