//! Connects `kvstore_transfer` to the command line's progress output, signal handling and error
//! messages.

use std::{io, pin::Pin, sync::Arc};

use kvstore_client::ClientError;
use kvstore_transfer::{
    BatchError, Frontend, MessageSink, ProgressAmount, ProgressReporter, ProgressTotal,
    ProgressUnit, StopSignals,
};

use crate::{
    client_args::server::{explain, message_with_hint},
    error::CliError,
    serve::shutdown::Signals,
    terminal::progress::{Progress, ProgressMode, StatusPrinter},
};

/// Shows the progress of an import or export on stderr, and stops it on SIGINT or SIGTERM.
pub(super) struct TerminalFrontend(pub(super) ProgressMode);

impl Frontend for TerminalFrontend {
    fn start_progress(
        &self,
        total: ProgressTotal,
        before: ProgressAmount,
    ) -> Box<dyn ProgressReporter> {
        Box::new(Progress::start(self.0, ProgressUnit::Entries, total, before))
    }

    fn register_signals(&self) -> io::Result<Box<dyn StopSignals>> {
        Ok(Box::new(Signals::register()?))
    }

    fn describe(&self, error: &ClientError) -> String {
        message_with_hint(error)
    }
}

impl ProgressReporter for Progress {
    fn update(&mut self, amount: ProgressAmount) {
        Progress::update(self, amount);
    }

    fn end(&mut self, amount: ProgressAmount) {
        Progress::end(self, amount);
    }

    fn message_sink(&self) -> Arc<dyn MessageSink> {
        Arc::new(Progress::printer(self))
    }
}

impl MessageSink for StatusPrinter {
    fn show(&self, text: &str) {
        StatusPrinter::print(self, text);
    }
}

impl StopSignals for Signals {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(async {
            Signals::next(self).await;
        })
    }
}

/// Converts a failed request into a [`CliError`], which determines the exit code. Other errors are
/// returned unchanged.
pub(super) fn explain_transfer(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<BatchError>() {
        Ok(BatchError { error, text }) => CliError::from_client_error(&error, text),
        Err(error) => error.downcast::<ClientError>().map_or_else(|other| other, explain),
    }
}
