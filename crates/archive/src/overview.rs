//! Summarizes the histories of an archive and their restorable ranges. It reads only listings and
//! manifests, so it does not detect corruption inside an object.

use kvstore_types::Timestamp;

use crate::{
    archive::ArchiveHandle,
    error::ArchiveError,
    history::{HistoryId, histories},
    restorable_range::RestorableRange,
    scan::ArchiveScan,
};

/// The state of one history.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct HistoryOverview {
    pub id: HistoryId,
    /// The store that wrote the history's last record.
    pub store: String,
    /// Whether a restore without `--history` uses this history. There is no default if two
    /// histories conflict.
    pub is_default: bool,
    /// The time of the last upload, according to the object store's clock.
    pub last_upload: Timestamp,
    pub snapshots: usize,
    /// The ranges that can be restored, oldest first.
    pub restorable: Vec<RestorableRange>,
    /// Whether the history's last record can be restored.
    pub is_end_restorable: bool,
    /// Describes an object that is missing from this history.
    pub loss: Option<String>,
}

/// Returns all histories, starting with the most recently written one.
///
/// # Errors
/// Returns an error if the object store fails, or if the location contains no archive that this
/// version can read.
pub async fn overview(archive: &ArchiveHandle) -> Result<Vec<HistoryOverview>, ArchiveError> {
    let scan = ArchiveScan::read(archive, archive.list().await?).await?;
    let histories = histories(&scan.objects);

    let (newest, others) = histories
        .split_first()
        .ok_or_else(|| ArchiveError::Empty(archive.location().to_owned()))?;
    let has_default = !others.iter().any(|other| newest.conflicts_with(other));

    let overviews = histories.iter().map(|history| {
        let restorable = scan.restorable(history);
        let is_end_restorable = restorable
            .last()
            .is_some_and(|range| range.to.revision == history.end.position.revision);
        HistoryOverview {
            id: history.id(),
            store: history.end.store.to_string(),
            is_default: has_default && history.id() == newest.id(),
            last_upload: history.written,
            snapshots: history.snapshots().count(),
            is_end_restorable,
            restorable,
            loss: scan.loss(history),
        }
    });
    Ok(overviews.collect())
}
