//! Copies the libraries of Redis functions.

use kvstore_client::Client;
use kvstore_service::Session;
use kvstore_transfer::{read_libraries, store_libraries};
use serde::Serialize;

use crate::{
    frontend::{UndoFrontend, UndoWarning},
    mode::UndoMode,
};

/// The names of the source's libraries, by what the undo has done with them.
#[derive(Default, Serialize)]
pub struct LibraryReport {
    /// These were written, and include the overwritten libraries.
    pub copied: Vec<String>,
    /// These exist on the server, and were left unchanged.
    pub kept: Vec<String>,
    /// The server has rejected these.
    pub failed: Vec<String>,
}

pub(crate) async fn copy_libraries(
    source: &Session<'_>,
    target: &Client,
    mode: UndoMode,
    frontend: &dyn UndoFrontend,
) -> anyhow::Result<LibraryReport> {
    let existing = read_libraries(target).await?;
    let mut report = LibraryReport::default();

    let mut selected = Vec::new();
    for library in source.function_libraries().await?.libraries {
        let exists = existing.iter().any(|other| other.name == library.name);
        if exists && !mode.overwrites {
            report.kept.push(library.name);
        } else {
            selected.push(library);
        }
    }

    let codes: Vec<&str> = selected.iter().map(|library| &*library.code).collect();
    let rejected =
        if mode.is_dry_run { Vec::new() } else { store_libraries(target, &codes).await? };

    for (index, library) in selected.into_iter().enumerate() {
        match rejected.iter().find(|(rejected_index, _)| *rejected_index == index) {
            None => report.copied.push(library.name),
            Some((_, error)) => {
                frontend.warn(UndoWarning::LibraryFailed { name: &library.name, error })?;
                report.failed.push(library.name);
            }
        }
    }
    Ok(report)
}

impl LibraryReport {
    pub(crate) const fn is_empty(&self) -> bool {
        self.copied.is_empty() && self.kept.is_empty() && self.failed.is_empty()
    }
}
