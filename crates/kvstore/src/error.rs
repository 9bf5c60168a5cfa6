//! Errors as the command line shows them: `CliError` in words for the user, `Fatal` with an exit code of its own, and either as JSON.

use std::io::{ErrorKind, Write};

use kvstore_archive::ArchiveError;
use kvstore_client::{ClientError, Fault};
use kvstore_storage::{BackupError, OpenError};
use kvstore_transfer::{escape_for_terminal, escape_json};
use serde::Serialize;

use crate::{exit::Exit, serve::systemd};

/// What a program tells errors apart by.
#[derive(Debug, Clone, Serialize)]
struct Facts {
    /// The kind of problem that the server named, or one of ours.
    kind: String,
    /// The HTTP status, where there was an answer.
    status: Option<u16>,
    title: Option<String>,
    request_id: Option<String>,
    /// Single faults, each with its place in what was sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<Fault>,
}

impl Facts {
    fn own(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            status: None,
            title: None,
            request_id: None,
            errors: Vec::new(),
        }
    }

    fn of(error: &ClientError) -> Self {
        match error {
            ClientError::Address(_) => Self::own("bad-address"),
            ClientError::Connect { .. } => Self::own("unreachable"),
            ClientError::Untrusted { .. } => Self::own("untrusted"),
            ClientError::Interrupted { .. } => Self::own("no-answer"),
            ClientError::BadAnswer(_) => Self::own("bad-answer"),
            ClientError::ConditionFailed { problem, .. }
            | ClientError::Refused { problem }
            | ClientError::Failed { problem, .. } => {
                let kind = problem
                    .kind
                    .rsplit(':')
                    .next()
                    .filter(|kind| !kind.is_empty())
                    .unwrap_or("failed");
                let title = Some(problem.title.clone()).filter(|title| !title.is_empty());
                let (request_id, errors) = (problem.request_id.clone(), problem.errors.clone());
                Self {
                    kind: kind.to_owned(),
                    status: Some(problem.status),
                    title,
                    request_id,
                    errors,
                }
            }
        }
    }

    fn of_exit(exit: Exit) -> Self {
        match exit {
            Exit::Absent => Self { status: Some(404), ..Self::own("key-not-found") },
            Exit::DataDir => Self::own("directory"),
            Exit::Damaged => Self::own("damaged"),
            Exit::StoreFailed => Self::own("store-failed"),
            Exit::Listen => Self::own("listen"),
            Exit::Killed => Self::own("cut-short"),
            Exit::Unreachable => Self::own("unreachable"),
            Exit::Condition => Self::own("precondition-failed"),
            Exit::Unarchived => Self::own("unarchived"),
            Exit::Ok | Exit::Error => Self::own("error"),
        }
    }
}

/// An error of a request, in words for the user.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct CliError {
    text: String,
    facts: Facts,
    exit: Exit,
}

impl CliError {
    /// Tells an error of the client with this text.
    pub(crate) fn of(error: &ClientError, text: String) -> anyhow::Error {
        let exit = match error {
            ClientError::Connect { .. }
            | ClientError::Untrusted { .. }
            | ClientError::Interrupted { .. } => Exit::Unreachable,
            ClientError::ConditionFailed { .. } => Exit::Condition,
            _ => Exit::Error,
        };
        Self { text, facts: Facts::of(error), exit }.into()
    }

    /// Tells an error with more words. What it was is still known.
    pub(crate) fn again(error: &anyhow::Error, text: String) -> anyhow::Error {
        match error.downcast_ref::<Self>() {
            Some(told) => Self { text, facts: told.facts.clone(), exit: told.exit }.into(),
            None => anyhow::Error::msg(text),
        }
    }
}

fn exit_of(error: &anyhow::Error) -> Exit {
    let told = error.downcast_ref::<CliError>().map(|told| told.exit);
    told.or_else(|| error.downcast_ref::<Fatal>().map(Fatal::exit)).unwrap_or(Exit::Error)
}

/// An error as a line of JSON, and its exit code.
#[derive(Serialize)]
pub(crate) struct Document {
    event: &'static str,
    #[serde(flatten)]
    facts: Facts,
    detail: String,
    exit: u8,
}

impl Document {
    pub(crate) fn of(error: &anyhow::Error, exit: Exit) -> Self {
        let told = error.downcast_ref::<CliError>().map(|told| told.facts.clone());
        let facts = told
            .or_else(|| error.downcast_ref::<Fatal>().map(|fatal| Facts::of_exit(fatal.exit())));
        Self {
            event: "error",
            facts: facts.unwrap_or_else(|| Facts::own("error")),
            detail: format!("{error:#}"),
            exit: exit as u8,
        }
    }
}

/// An error with an exit code of its own.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Fatal {
    exit: Exit,
    message: String,
}

impl Fatal {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    pub(crate) const fn exit(&self) -> Exit {
        self.exit
    }
}

impl From<OpenError> for Fatal {
    fn from(error: OpenError) -> Self {
        let exit = match &error {
            OpenError::InUse(_)
            | OpenError::Unusable { .. }
            | OpenError::NotPermitted { .. }
            | OpenError::NotOurs(_)
            | OpenError::HoldsData(_)
            | OpenError::Newer { .. } => Exit::DataDir,
            OpenError::Damaged(_) | OpenError::Incomplete(_) => Exit::Damaged,
            OpenError::Cache(_) => Exit::Error,
            OpenError::Database(_) => Exit::Error,
            OpenError::Full(_) | OpenError::Other(_) => Exit::DataDir,
        };
        let mut text = error.to_string();
        if matches!(error, OpenError::Unusable { .. }) && text.contains("Read-only file system") {
            text.push_str(". The systemd unit allows a directory with ReadWritePaths=: run `systemctl edit kvstore`, and see kvstore.env");
        }
        Self::new(exit, text)
    }
}

impl From<BackupError> for Fatal {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Open(error) => error.into(),
            BackupError::Damaged(_) => Self::new(Exit::Damaged, error.to_string()),
            BackupError::Format { .. }
            | BackupError::Folder { .. }
            | BackupError::Read { .. }
            | BackupError::Write { .. } => Self::new(Exit::DataDir, error.to_string()),
        }
    }
}

impl From<ArchiveError> for Fatal {
    fn from(error: ArchiveError) -> Self {
        let exit = match &error {
            ArchiveError::Storage(error) => match kvstore_objects::fault(error) {
                kvstore_objects::Fault::Wrong => Exit::Error,
                kvstore_objects::Fault::Unreachable => Exit::Unreachable,
            },
            ArchiveError::OtherStore { .. } | ArchiveError::Refused(_) => Exit::Error,
            ArchiveError::Empty(_) | ArchiveError::Newer(_) | ArchiveError::Local(_) => {
                Exit::DataDir
            }
            ArchiveError::Missing(_)
            | ArchiveError::Damaged { .. }
            | ArchiveError::Incomplete(_) => Exit::Damaged,
        };
        Self::new(exit, error.to_string())
    }
}

/// Whether our output could not be written since nobody reads it any more.
pub(crate) fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let closed = |cause: &(dyn std::error::Error + 'static)| {
        cause.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == ErrorKind::BrokenPipe)
    };
    error.chain().any(closed)
}

/// Shows the help that was asked for, or says what is wrong with a command line.
pub(crate) fn refuse(error: &clap::Error) -> Exit {
    // It repeats what was typed, and a script may have typed what others stored.
    let text = error.to_string();
    let shown = escape_for_terminal(&text);
    // Nothing is left to do if the output is closed.
    let _ = if shown == text && !systemd::logs_to_journal() {
        error.print()
    } else {
        write!(std::io::stderr(), "{}", systemd::as_error(&shown))
    };
    if error.use_stderr() { Exit::Error } else { Exit::Ok }
}

/// Shows an error on stderr and says how to exit.
pub(crate) fn report(error: &anyhow::Error) -> Exit {
    if is_closed_pipe(error) {
        // Whoever read our output has seen enough (`kvstore list | head`).
        return Exit::Ok;
    }
    // Nothing is left to do if stderr is closed too.
    let _ = writeln!(
        std::io::stderr(),
        "{}",
        systemd::as_error(&format!("error: {}", escape_for_terminal(&format!("{error:#}"))))
    );
    exit_of(error)
}

/// Shows an error on stderr as a line of JSON, and says how to exit.
pub(crate) fn report_json(error: &anyhow::Error) -> Exit {
    if is_closed_pipe(error) {
        return Exit::Ok;
    }
    let exit = exit_of(error);
    let document =
        serde_json::to_string(&Document::of(error, exit)).map(|document| escape_json(&document));
    let _ = writeln!(
        std::io::stderr(),
        "{}",
        document.unwrap_or_else(|_| escape_for_terminal(&format!("error: {error:#}")))
    );
    exit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The data were moved to a larger disk, and nothing said why the service could not write there.
    #[test]
    fn a_place_that_the_unit_does_not_allow_is_told_with_the_line_that_allows_it() {
        let refused = |code| {
            let reason = std::io::Error::from_raw_os_error(code).to_string();
            Fatal::from(OpenError::Unusable { path: "/srv/kvstore".into(), reason }).to_string()
        };
        let (read_only, is_a_directory) = (refused(30), refused(21));
        assert!(
            read_only.contains("/srv/kvstore") && read_only.contains("ReadWritePaths="),
            "{read_only}"
        );
        assert!(!is_a_directory.contains("ReadWritePaths="), "{is_a_directory}");
    }
}
