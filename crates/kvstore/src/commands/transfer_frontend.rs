//! Connects `kvstore_transfer` to the command line's progress output, signal handling and error
//! messages.

use std::{io, pin::Pin, sync::Arc};

use kvstore_client::ClientError;
use kvstore_transfer::{
    Frontend, ImportBatchError, MessageSink, ProgressAmount, ProgressReporter, ProgressTotal,
    ProgressUnit, StopSignals,
};

use crate::{
    client_args::hints::{explain, message_with_hint},
    error::RequestError,
    serve::shutdown::ShutdownSignals,
    terminal::progress::{ProgressMode, StatusPrinter, TerminalProgress},
};

/// Shows the progress of an import or export on stderr, and stops it on SIGINT or SIGTERM.
pub(super) struct TerminalFrontend(pub(super) ProgressMode);

impl Frontend for TerminalFrontend {
    fn start_progress(
        &self,
        total: ProgressTotal,
        before: ProgressAmount,
    ) -> Box<dyn ProgressReporter> {
        Box::new(TerminalProgress::resume(self.0, ProgressUnit::Entries, total, before))
    }

    fn register_signals(&self) -> io::Result<Box<dyn StopSignals>> {
        Ok(Box::new(ShutdownSignals::register()?))
    }

    fn describe(&self, error: &ClientError) -> String {
        message_with_hint(error)
    }
}

impl ProgressReporter for TerminalProgress {
    fn update(&mut self, amount: ProgressAmount) {
        TerminalProgress::update(self, amount);
    }

    fn end(&mut self, amount: ProgressAmount) {
        TerminalProgress::end(self, amount);
    }

    fn message_sink(&self) -> Arc<dyn MessageSink> {
        Arc::new(TerminalProgress::printer(self))
    }
}

impl MessageSink for StatusPrinter {
    fn show(&self, text: &str) {
        StatusPrinter::print(self, text);
    }
}

impl StopSignals for ShutdownSignals {
    fn next(&mut self) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(async {
            ShutdownSignals::next(self).await;
        })
    }
}

/// Converts a failed request into a [`RequestError`], which determines the exit code. Other errors
/// are returned unchanged.
pub(super) fn explain_transfer(error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<ImportBatchError>() {
        Ok(ImportBatchError { error, text }) => RequestError::from_client_error(&error, text),
        Err(error) => error.downcast::<ClientError>().map_or_else(|other| other, explain),
    }
}
