//! The failure to send a batch, and its message for the user.

use anyhow::anyhow;
use kvstore_client::{ClientError, Problem, WriteOutcome};

use super::rejection::{item_errors, with_key};
use crate::{frontend::Frontend, import::batch::ImportBatch};

/// The batch was not stored, or its outcome is unknown.
#[derive(Debug)]
pub(super) enum SendError {
    /// The import was stopped while waiting to retry.
    Stopped,
    /// The server's error, and the line numbers of the items that were sent.
    Server(ClientError, Vec<u64>),
}

/// The error for a failed batch. `text` is the message for the user, and `error` lets the caller
/// classify the failure.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct ImportBatchError {
    pub error: ClientError,
    pub text: String,
}

impl SendError {
    /// Converts the error to a message that names the lines of the batch that failed.
    pub(super) fn explain(self, batch: &ImportBatch, frontend: &dyn Frontend) -> anyhow::Error {
        let Self::Server(error, lines) = self else {
            return anyhow!("the import was stopped while the server was unavailable");
        };

        if let ClientError::Refused { problem } = &error
            && let Some(errors) = item_errors(&error)
        {
            let text = format_item_errors(&errors, batch, &lines, problem);
            return ImportBatchError { error, text }.into();
        }

        let first_line = lines.first().copied().unwrap_or(batch.totals.lines);
        let outcome = match error.outcome() {
            WriteOutcome::NotApplied => "and was not stored",
            WriteOutcome::Unknown => "and may or may not have been stored",
        };
        let explained = frontend.describe(&error);
        let request = match &batch.append {
            Some(append) => format!("the append to the collection {:?}", append.key),
            None if !batch.libraries.is_empty() => "the function libraries".to_owned(),
            None => format!("the batch of {} items starting", lines.len()),
        };

        let text =
            format!("{request} at {} {first_line} failed {outcome}: {explained:#}", batch.unit);
        ImportBatchError { error, text }.into()
    }
}

/// Formats the first few item errors with their line numbers.
fn format_item_errors(
    item_errors: &[(usize, String)],
    batch: &ImportBatch,
    lines: &[u64],
    problem: &Problem,
) -> String {
    const ERRORS_SHOWN_MAX: usize = 5;

    let messages = item_errors.iter().take(ERRORS_SHOWN_MAX).map(|(at, reason)| {
        let line = lines.get(*at).copied().unwrap_or_default();
        format!("{} {line}: {}", batch.unit, with_key(reason, batch, line))
    });
    let mut text = messages.collect::<Vec<_>>().join("\n  ");

    if item_errors.len() > ERRORS_SHOWN_MAX {
        text.push_str(&format!("\n  and {} more", item_errors.len() - ERRORS_SHOWN_MAX));
    }

    text.push_str(&format!(
        "; the server rejected the batch (HTTP {}) and stored none of it; fix the input, or skip \
         invalid entries with --skip-invalid",
        problem.status
    ));
    text
}
