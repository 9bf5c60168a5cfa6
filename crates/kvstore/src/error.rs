//! The errors of the command line and how they are printed, as text or as JSON. `RequestError`
//! describes a failed request, and `FatalError` is any other error with a specific exit code.

use std::io::{ErrorKind, Write};

use kvstore_archive::ArchiveError;
use kvstore_client::{ClientError, ValidationError};
use kvstore_storage::{BackupError, OpenError};
use kvstore_text::escape_json;
use serde::Serialize;

use crate::{exit::Exit, serve::systemd, terminal::escapes::escape_for_terminal};

/// The machine-readable fields of an error.
#[derive(Debug, Clone, Serialize)]
struct ErrorFields {
    /// The problem type returned by the server, or a kind defined by the command line.
    kind: String,
    /// The HTTP status, if there was a response.
    status: Option<u16>,
    title: Option<String>,
    request_id: Option<String>,
    /// The individual validation errors, each with its location in the request.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<ValidationError>,
}

impl ErrorFields {
    fn local(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            status: None,
            title: None,
            request_id: None,
            errors: Vec::new(),
        }
    }

    fn from_client_error(error: &ClientError) -> Self {
        match error {
            ClientError::Address(_) => Self::local("bad-address"),
            ClientError::Connect { .. } => Self::local("unreachable"),
            ClientError::Untrusted { .. } => Self::local("untrusted"),
            ClientError::Interrupted { .. } => Self::local("no-answer"),
            ClientError::BadAnswer(_) => Self::local("bad-answer"),
            ClientError::ConditionFailed { problem, .. }
            | ClientError::Refused { problem }
            | ClientError::Failed { problem, .. } => {
                // The problem type is a URN, whose last segment names the kind of error.
                let last_segment = problem.kind.rsplit(':').next();
                let kind = last_segment.filter(|kind| !kind.is_empty()).unwrap_or("failed");

                Self {
                    kind: kind.to_owned(),
                    status: Some(problem.status),
                    title: Some(problem.title.clone()).filter(|title| !title.is_empty()),
                    request_id: problem.request_id.clone(),
                    errors: problem.errors.clone(),
                }
            }
        }
    }

    fn from_exit(exit: Exit) -> Self {
        match exit {
            Exit::NotFoundOrUnhealthy => Self { status: Some(404), ..Self::local("key-not-found") },
            Exit::DataDir => Self::local("directory"),
            Exit::Corrupt => Self::local("damaged"),
            Exit::StoreFailed => Self::local("store-failed"),
            Exit::Listen => Self::local("listen"),
            Exit::Interrupted => Self::local("cut-short"),
            Exit::Unreachable => Self::local("unreachable"),
            Exit::PreconditionFailed => Self::local("precondition-failed"),
            Exit::Unarchived => Self::local("unarchived"),
            Exit::Ok | Exit::Error => Self::local("error"),
        }
    }
}

/// A failed request, with a message for the user.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct RequestError {
    text: String,
    fields: ErrorFields,
    exit: Exit,
}

impl RequestError {
    /// Wraps a client error with the given message.
    pub(crate) fn from_client_error(error: &ClientError, text: String) -> anyhow::Error {
        let exit = match error {
            ClientError::Connect { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Interrupted { .. } => Exit::Unreachable,
            ClientError::ConditionFailed { .. } => Exit::PreconditionFailed,
            _ => Exit::Error,
        };
        Self { text, fields: ErrorFields::from_client_error(error), exit }.into()
    }

    /// Replaces the message of an error. If it is a `RequestError`, its fields and exit code are
    /// preserved.
    pub(crate) fn with_message(error: &anyhow::Error, text: String) -> anyhow::Error {
        match error.downcast_ref::<Self>() {
            Some(request_error) => {
                Self { text, fields: request_error.fields.clone(), exit: request_error.exit }.into()
            }
            None => anyhow::Error::msg(text),
        }
    }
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

/// An error with a specific exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct FatalError {
    exit: Exit,
    message: String,
}

impl FatalError {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    pub(crate) const fn exit(&self) -> Exit {
        self.exit
    }
}

impl From<OpenError> for FatalError {
    fn from(error: OpenError) -> Self {
        let exit = match &error {
            OpenError::InUse(_)
            | OpenError::Unusable { .. }
            | OpenError::NotPermitted { .. }
            | OpenError::NotADataDir { .. }
            | OpenError::NotEmpty { .. }
            | OpenError::Newer { .. } => Exit::DataDir,
            OpenError::Corrupt(_) | OpenError::Incomplete(_) => Exit::Corrupt,
            OpenError::Cache(_) => Exit::Error,
            OpenError::Database(_) => Exit::Error,
            OpenError::DiskFull(_) | OpenError::Other(_) => Exit::DataDir,
        };

        let mut text = error.to_string();
        if matches!(error, OpenError::Unusable { .. }) && text.contains("Read-only file system") {
            text.push_str(
                ". To let the systemd unit write to this directory, run `systemctl edit kvstore` \
                 and add it to ReadWritePaths= (see kvstore.env)",
            );
        }

        Self::new(exit, text)
    }
}

impl From<BackupError> for FatalError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Open(error) => error.into(),
            BackupError::Corrupt(_) => Self::new(Exit::Corrupt, error.to_string()),
            BackupError::Format { .. }
            | BackupError::UnusableDirectory { .. }
            | BackupError::Read { .. }
            | BackupError::Write { .. }
            | BackupError::Remove { .. } => Self::new(Exit::DataDir, error.to_string()),
        }
    }
}

impl From<ArchiveError> for FatalError {
    fn from(error: ArchiveError) -> Self {
        let exit = match &error {
            ArchiveError::Storage(error) => match kvstore_objects::error_kind(error) {
                kvstore_objects::StorageErrorKind::Misconfigured => Exit::Error,
                kvstore_objects::StorageErrorKind::Unreachable => Exit::Unreachable,
            },
            ArchiveError::OtherStore { .. } | ArchiveError::Rejected(_) => Exit::Error,
            ArchiveError::Empty(_)
            | ArchiveError::UnsupportedFormat(_)
            | ArchiveError::Local(_) => Exit::DataDir,
            ArchiveError::Missing(_)
            | ArchiveError::Corrupt { .. }
            | ArchiveError::Incomplete(_) => Exit::Corrupt,
        };
        Self::new(exit, error.to_string())
    }
}

/// Returns whether writing the output failed because the reader closed the pipe.
pub(crate) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
        .any(|cause| cause.kind() == ErrorKind::BrokenPipe)
}

/// Prints a usage error, or the help or version text that was requested.
pub(crate) fn report_usage(error: &clap::Error) -> Exit {
    // Escape the message, because it echoes the arguments, which a script may have taken from
    // untrusted data.
    let text = error.to_string();
    let escaped = escape_for_terminal(&text);

    // Ignore a write error, because there is nowhere to report it.
    let can_print_unchanged = escaped == text && !systemd::logs_to_journal();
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
    if is_closed_pipe(error) {
        // The reader does not need any more output, as in `kvstore list | head`.
        return Exit::Ok;
    }

    let message = format!("error: {}", escape_for_terminal(&format!("{error:#}")));
    // Ignore a write error, because there is nowhere to report it.
    let _ = writeln!(std::io::stderr(), "{}", systemd::as_error(&message));

    exit_code(error)
}

/// Prints an error to stderr as one line of JSON and returns the exit code.
pub(crate) fn report_json(error: &anyhow::Error) -> Exit {
    if is_closed_pipe(error) {
        return Exit::Ok;
    }

    let exit = exit_code(error);
    let line = match serde_json::to_string(&ErrorDocument::new(error, exit)) {
        Ok(document) => escape_json(&document),
        Err(_) => escape_for_terminal(&format!("error: {error:#}")),
    };

    let _ = writeln!(std::io::stderr(), "{line}");
    exit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the data directory is moved outside the paths that the systemd unit allows, the error
    /// must explain why it is read-only.
    #[test]
    fn read_only_data_dir_error_suggests_read_write_paths() {
        let message_for = |code| {
            let reason = std::io::Error::from_raw_os_error(code).to_string();
            FatalError::from(OpenError::Unusable { path: "/srv/kvstore".into(), reason })
                .to_string()
        };
        let (read_only, is_a_directory) = (message_for(30), message_for(21));
        assert!(
            read_only.contains("/srv/kvstore") && read_only.contains("ReadWritePaths="),
            "{read_only}"
        );
        assert!(!is_a_directory.contains("ReadWritePaths="), "{is_a_directory}");
    }
}
