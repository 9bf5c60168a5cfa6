//! Connects `kvstore_transfer` to the command line's progress output, signal handling and error messages.

use std::{io, pin::Pin, sync::Arc};

use kvstore_client::ClientError;
use kvstore_transfer::{
    Amount, BatchError, Frontend, Items, Messages, ProgressReporter, StopSignals, Total,
};

use crate::{
    client_args::server::{advised, explain},
    error::CliError,
    serve::shutdown::Signals,
    terminal::progress::{Progress, Shown, Teller},
};

/// Shows the progress of an import or export on stderr, and stops it on SIGINT or SIGTERM.
pub(super) struct TerminalFrontend(pub(super) Shown);

impl Frontend for TerminalFrontend {
    fn start_progress(&self, total: Total, before: Amount) -> Box<dyn ProgressReporter> {
        Box::new(Progress::start(self.0, Items::Entries, total, before))
    }

    fn register_signals(&self) -> io::Result<Box<dyn StopSignals>> {
        Ok(Box::new(Signals::register()?))
    }

    fn describe(&self, error: &ClientError) -> String {
        advised(error)
    }
}

impl ProgressReporter for Progress {
    fn at(&mut self, amount: Amount) {
        Progress::at(self, amount);
    }

    fn end(&mut self, amount: Amount) {
        Progress::end(self, amount);
    }

    fn teller(&self) -> Arc<dyn Messages> {
        Arc::new(Progress::teller(self))
    }
}

impl Messages for Teller {
    fn say(&self, text: &str) {
        Teller::say(self, text);
    }
}

impl StopSignals for Signals {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(async {
            Signals::next(self).await;
        })
    }
}

/// Converts a failed request into a [`CliError`], which determines the exit code. Other errors are returned unchanged.
pub(super) fn explain_transfer(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<BatchError>() {
        Ok(BatchError { error, text }) => CliError::of(&error, text),
        Err(error) => error.downcast::<ClientError>().map_or_else(|other| other, explain),
    }
}
