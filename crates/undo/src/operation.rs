//! Defines `Undo`, which copies first the keys and then the function libraries.

use kvstore_client::Client;
use kvstore_service::Session;

use crate::{
    copy::PrefixCopy,
    frontend::{UndoFrontend, UndoWarning},
    libraries::copy_libraries,
    mode::UndoMode,
    report::UndoReport,
    restored_store::RestoredStore,
    selection::UndoSelection,
};

/// What to copy from a restored store to a server.
pub struct Undo<'a> {
    pub source: &'a RestoredStore,
    pub target: &'a Client,
    /// The keys to copy, or `None` to copy no keys.
    pub keys: Option<&'a UndoSelection>,
    /// Whether to copy the libraries of Redis functions.
    pub copies_libraries: bool,
    pub mode: UndoMode,
}

impl Undo<'_> {
    /// Runs the undo. If the server rejects only some keys or libraries, the report counts them as
    /// failed, and the others are still copied.
    ///
    /// # Errors
    /// Fails if the source cannot be read, or if a request fails for a reason that affects all keys.
    /// The error of a request is a `ClientError` or a `KeyCopyError`.
    pub async fn run(&self, frontend: &dyn UndoFrontend) -> anyhow::Result<UndoReport> {
        self.source.with_session(async |source| self.copy(source, frontend).await).await
    }

    async fn copy(
        &self,
        source: &Session<'_>,
        frontend: &dyn UndoFrontend,
    ) -> anyhow::Result<UndoReport> {
        let mode = self.mode;

        let mut report = UndoReport::default();
        if let Some(selection) = self.keys {
            let target = &self.target.clone().for_bulk_writes();
            report = copy_keys(PrefixCopy { source, target, selection, mode, frontend }).await?;
        }
        if self.copies_libraries {
            report.libraries = Some(copy_libraries(source, self.target, mode, frontend).await?);
        }
        Ok(report)
    }
}

async fn copy_keys(copy: PrefixCopy<'_>) -> anyhow::Result<UndoReport> {
    if copy.mode.overwrites && !copy.mode.is_dry_run {
        warn_about_overwrites(copy).await?;
    }

    let mut report = UndoReport::default();
    let result = copy.run(&mut report).await;

    let has_written = !copy.mode.is_dry_run && report.copied > 0;
    if result.is_err() && has_written {
        copy.frontend.warn(UndoWarning::Incomplete)?;
    }
    result?;
    Ok(report)
}

/// Uses a dry run to count the keys that `copy` would overwrite, and warns about them.
async fn warn_about_overwrites(copy: PrefixCopy<'_>) -> anyhow::Result<()> {
    let dry_run = PrefixCopy { mode: UndoMode { is_dry_run: true, ..copy.mode }, ..copy };
    let mut report = UndoReport::default();
    dry_run.run(&mut report).await?;

    if report.overwritten > 0 {
        copy.frontend.warn(UndoWarning::Overwrites(report.overwritten))?;
    }
    Ok(())
}
