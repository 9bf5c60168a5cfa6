//! Prints the error that ends a command, as text or as JSON, and chooses the exit code.
//!
//! A `RequestError` describes a failed request, and a `FatalError` is any other error with a
//! specific exit code. All remaining errors exit with `Exit::Error`.

mod fatal;
mod fields;
mod request;

use std::io::{ErrorKind, Write};

use kvstore_text::escape_json;
use serde::Serialize;

use self::fields::ErrorFields;
pub(crate) use self::{fatal::FatalError, request::RequestError};
use crate::{exit::Exit, systemd, terminal::escapes::escape_for_terminal};

/// Prints a usage error, or the help or version text that was requested.
pub(crate) fn report_usage(error: &clap::Error) -> Exit {
    // Escape the message, because it echoes the arguments, which a script may have taken from
    // untrusted data.
    let text = error.to_string();
    let escaped = escape_for_terminal(&text);

    // clap's own printing adds colors, but it can neither escape nor mark lines for the journal.
    let can_print_unchanged = escaped == text && !systemd::logs_to_journal();
    // Ignore a write error, because there is nowhere to report it.
    let _ = if can_print_unchanged {
        error.print()
    } else {
        write!(std::io::stderr(), "{}", systemd::as_error(&escaped))
    };

    // clap also returns `--help` and `--version` as errors, but prints them to stdout.
    let is_usage_error = error.use_stderr();
    if is_usage_error { Exit::Error } else { Exit::Ok }
}

/// Prints an error to stderr and returns the exit code.
pub(crate) fn report(error: &anyhow::Error) -> Exit {
    let message = format!("error: {}", escape_for_terminal(&format!("{error:#}")));
    // Ignore a write error, because there is nowhere to report it.
    let _ = writeln!(std::io::stderr(), "{}", systemd::as_error(&message));

    exit_code(error)
}

/// Prints an error to stderr as one line of JSON and returns the exit code.
pub(crate) fn report_json(error: &anyhow::Error) -> Exit {
    let exit = exit_code(error);
    let line = match serde_json::to_string(&ErrorDocument::new(error, exit)) {
        Ok(document) => escape_json(&document),
        Err(_) => escape_for_terminal(&format!("error: {error:#}")),
    };

    let _ = writeln!(std::io::stderr(), "{line}");
    exit
}

/// Returns whether writing the output failed because the reader closed the pipe.
pub(crate) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|cause| cause.kind() == ErrorKind::BrokenPipe)
}

fn exit_code(error: &anyhow::Error) -> Exit {
    if let Some(request_error) = error.downcast_ref::<RequestError>() {
        return request_error.exit;
    }
    error.downcast_ref::<FatalError>().map_or(Exit::Error, FatalError::exit)
}

/// The JSON representation of an error, including its exit code.
#[derive(Serialize)]
pub(crate) struct ErrorDocument {
    event: &'static str,
    #[serde(flatten)]
    fields: ErrorFields,
    detail: String,
    exit: u8,
}

impl ErrorDocument {
    pub(crate) fn new(error: &anyhow::Error, exit: Exit) -> Self {
        let fields = if let Some(request_error) = error.downcast_ref::<RequestError>() {
            request_error.fields.clone()
        } else if let Some(fatal) = error.downcast_ref::<FatalError>() {
            ErrorFields::from_exit(fatal.exit())
        } else {
            ErrorFields::local("error")
        };

        Self { event: "error", fields, detail: format!("{error:#}"), exit: exit as u8 }
    }
}
