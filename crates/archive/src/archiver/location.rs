//! Checks that a store may archive to a location, so that it never writes into the archive of
//! another store or into the files of another application.

use bytes::Bytes;
use kvstore_storage::ArchiveSource;

use super::context::report_progress_file_error;
use crate::{
    archive::{ArchiveHandle, MARKER},
    error::ArchiveError,
    object::ArchiveObject,
    restorable_range::format_time,
};

/// The object that the first startup uses to test its write, read and delete permissions.
const PROBE: &str = "kvstore-first-start";

/// Runs the checks of a first startup with this location, without writing anything. `names`
/// contains the name of the store and of the stores that it was restored from.
///
/// # Errors
/// Returns an error if the object store is unreachable or rejects a request, or if the location
/// contains the archive of a different store.
pub async fn validate_location(
    archive: &ArchiveHandle,
    names: &[String],
) -> Result<(), ArchiveError> {
    let objects = archive.list_merged().await?;
    reject_other_application(archive, &objects).await?;
    reject_other_store(archive, &objects, names)
}

/// Runs the checks of a first startup and tests the permissions. It then writes `MARKER`, an empty
/// object that marks the location as an archive, and saves the location.
pub(super) async fn initialize_location(
    archive: &ArchiveHandle,
    source: &dyn ArchiveSource,
) -> Result<(), ArchiveError> {
    let objects = archive.list_merged().await?;
    reject_other_application(archive, &objects).await?;

    // A node that has not joined its cluster yet has no store name to compare with the archive.
    // Such a node checks for a different store later, when it first becomes the leader.
    if let Some(store) = source.name() {
        let names = store_and_origin_names(&store, source);
        reject_other_store(archive, &objects, &names)?;
    }

    archive.put(PROBE.into(), Bytes::new()).await?;
    // Another node that starts at the same time may delete the probe first. A "not found" response
    // still proves the permission to read.
    let read = archive.exists(PROBE).await;
    archive.delete(vec![PROBE.into()]).await?;
    read?;

    archive.put(MARKER.into(), Bytes::new()).await?;
    save_location(archive, source);
    Ok(())
}

/// Rejects a location whose `files/` was filled by something other than kvstore.
async fn reject_other_application(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
) -> Result<(), ArchiveError> {
    if objects.is_empty() && archive.has_files().await? && !archive.exists(MARKER).await? {
        return Err(ArchiveError::Rejected(format!(
            "{} is not a kvstore archive, but it already contains objects under files/; set \
             --archive to an unused path",
            archive.location()
        )));
    }
    Ok(())
}

/// Rejects a non-empty location that contains no objects of this store or of a store that it was
/// restored from.
pub(super) fn reject_other_store(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
    names: &[String],
) -> Result<(), ArchiveError> {
    let Some(last_upload) = objects.iter().map(|object| object.written).max() else {
        return Ok(());
    };
    if objects.iter().any(|object| belongs_to(object, names)) {
        return Ok(());
    }

    Err(ArchiveError::OtherStore {
        location: archive.location().to_owned(),
        written: format_time(last_upload),
    })
}

/// Returns the name of this store and of the stores that it was restored from.
pub(super) fn store_and_origin_names(store: &str, source: &dyn ArchiveSource) -> Vec<String> {
    source.origins().into_iter().chain([store.to_owned()]).collect()
}

pub(super) fn belongs_to(object: &ArchiveObject, names: &[String]) -> bool {
    names.iter().any(|name| *object.store == **name)
}

/// Saves the location in the data directory, so that later startups skip the checks of a first
/// startup.
///
/// A cluster node only saves the location after it has joined a cluster. Until then, the node
/// checks the archive at every startup. This prevents the node from bootstrapping a new cluster at
/// a location that holds the archive of a lost cluster.
pub(super) fn save_location(archive: &ArchiveHandle, source: &dyn ArchiveSource) {
    if !archive.is_new_to(source) || source.name().is_none() {
        return;
    }

    if let Err(error) = source.save_progress(archive.location(), None) {
        report_progress_file_error(&error);
    }
}
