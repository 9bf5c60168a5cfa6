//! Decides whether a standalone store may start without a valid
//! [high-water mark](crate::log::wal::mark).
//!
//! Without its high-water mark, a log that has lost its end looks complete. A store may therefore
//! lack that file only if the other files show that it has never had one.

use std::path::Path;

use kvstore_types::Revision;

use crate::{
    data_dir::{current, data_directory::has_served},
    log::wal::{
        WalRecovery,
        mark::{self, AppliedPosition},
    },
};

/// Returns whether the store in `root` has never had a high-water mark. Its data ends at `reached`.
pub(crate) fn never_had_mark(root: &Path, reached: AppliedPosition, log: &WalRecovery) -> bool {
    // Up to version 0.2.0, a store kept serving if it could not create its mark.
    if mark::has_failed_creation(root) {
        return log.has_segment();
    }

    // The first segment shows that nothing was ever logged.
    let has_entries = reached.position.revision > Revision(0);
    if has_served(root) {
        return !has_entries && log.has_first_segment();
    }

    // The first startup creates the log, then `CURRENT`, and then `MARK`, before it logs a record.
    // A database with entries but without records comes from format 1, which had no such log.
    let may_lack_log = has_entries || !root.join(current::FILE).exists();
    reached.record == 0 && (may_lack_log || log.has_segment())
}
