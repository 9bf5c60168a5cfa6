//! `kvstore undo --functions`, which copies the libraries of Redis functions.

use std::io::{self, Write};

use kvstore_client::Client;
use kvstore_service::Session;
use kvstore_transfer::{read_libraries, store_libraries};
use serde::Serialize;

use super::mode::UndoMode;
use crate::{
    client_args::hints::explain,
    terminal::output::{counted, warn},
};

/// The names of the source's libraries, by what the undo has done with them.
#[derive(Default, Serialize)]
pub(super) struct LibraryReport {
    /// These were written, and include the overwritten libraries.
    copied: Vec<String>,
    /// These exist on the server, and were left unchanged.
    kept: Vec<String>,
    /// The server has rejected these.
    pub(super) failed: Vec<String>,
}

pub(super) async fn copy_libraries(
    source: &Session<'_>,
    target: &Client,
    mode: UndoMode,
) -> anyhow::Result<LibraryReport> {
    let existing = read_libraries(target).await.map_err(explain)?;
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
    let rejected = if mode.is_dry_run {
        Vec::new()
    } else {
        store_libraries(target, &codes).await.map_err(explain)?
    };

    for (index, library) in selected.into_iter().enumerate() {
        match rejected.iter().find(|(rejected_index, _)| *rejected_index == index) {
            None => report.copied.push(library.name),
            Some((_, error)) => {
                warn(&format!("cannot copy the function library {:?}: {error}", library.name))?;
                report.failed.push(library.name);
            }
        }
    }
    Ok(report)
}

impl LibraryReport {
    pub(super) const fn is_empty(&self) -> bool {
        self.copied.is_empty() && self.kept.is_empty() && self.failed.is_empty()
    }

    pub(super) fn print_text(&self, mode: UndoMode) -> io::Result<()> {
        let verb = if mode.is_dry_run { "would copy" } else { "copied" };
        let copied = counted(self.copied.len() as u64, "function library", "function libraries");
        writeln!(io::stdout(), "{verb} {copied}")?;

        if !self.kept.is_empty() {
            let names = self.kept.join(", ");
            warn(&format!("these libraries exist and keep their current code: {names}"))?;
        }
        Ok(())
    }
}
