//! Opens the continuous archive at the configured location and starts the server's archiver.

use std::{fs, path::Path, sync::Arc};

use kvstore_archive::{
    ArchiveError, ArchiveHandle, Archiver, ArchiverOptions, RestorableRange, format_time,
};
use kvstore_objects::{ArchiveLocation, StorageErrorKind};
use kvstore_storage::{BackupDir, Budget, Store, SystemClock, find_enclosing_dir};

use crate::{
    error::FatalError,
    exit::Exit,
    settings::{ServerSettings, aws_settings},
};

/// Opens the configured archive, if any, without sending any request.
pub(crate) fn from_settings(settings: &ServerSettings) -> anyhow::Result<Option<ArchiveHandle>> {
    let Some(location) = settings.archive.location()? else { return Ok(None) };
    Ok(Some(open(&location)?))
}

/// Opens the archive at a location for a restore or a check, without sending any request.
pub(crate) fn open_for_reading(location: &ArchiveLocation) -> Result<ArchiveHandle, FatalError> {
    Ok(open(location)?
        .retrying(|error| kvstore_objects::error_kind(error) == StorageErrorKind::Unreachable))
}

fn open(location: &ArchiveLocation) -> Result<ArchiveHandle, FatalError> {
    // Make the path absolute, because a relative path depends on the working directory of the
    // server.
    if let Some(dir) = location.directory()
        && let Ok(absolute_dir) = std::path::absolute(dir)
    {
        let archive = open_objects(&ArchiveLocation::from(absolute_dir.as_path()))?;
        return Ok(archive.as_local_directory());
    }
    open_objects(location)
}

fn open_objects(location: &ArchiveLocation) -> Result<ArchiveHandle, FatalError> {
    let objects = kvstore_objects::open(location, &aws_settings())
        .map_err(|error| FatalError::new(Exit::Error, error.to_string()))?;
    Ok(ArchiveHandle::new(objects, &location.to_string()))
}

/// Checks whether this node may bootstrap a new cluster, and returns the reason if it must not. If
/// the location already contains an archive, a new cluster would serve an empty store in place of
/// the archived store.
pub(crate) async fn bootstrap_blocker(
    archive: Option<&ArchiveHandle>,
    settings: &ServerSettings,
) -> anyhow::Result<Option<String>> {
    if settings.cluster_node_urls()?.is_none() {
        return Ok(None);
    }
    let Some(archive) = archive else { return Ok(None) };

    // Only the first startup with a given location contacts the archive.
    let recorded_location = kvstore_embedded::archive_location(&settings.data_dir);
    if recorded_location.as_deref() == Some(archive.location()) {
        return Ok(None);
    }

    // A new cluster starts a new store, so any archive at the location belongs to another store.
    let own_store_names = [];
    match kvstore_archive::validate_location(archive, &own_store_names).await {
        Ok(()) => Ok(None),
        Err(ArchiveError::OtherStore { location, written }) => Ok(Some(format!(
            "cannot bootstrap an empty cluster because {location} already contains the archive of \
             a store (last write: {written}); on one node, run `kvstore restore {location} \
             --data-dir DIR` with a new directory and then `kvstore cluster init`, or set \
             --archive to a different location"
        ))),
        Err(error) => Err(FatalError::from(error).into()),
    }
}

/// Starts archiving the store. Only the first startup with a given location waits for that location
/// to respond.
///
/// Returns `None` if no archive is configured or the store cannot be archived.
pub(crate) async fn start(
    archive: Option<ArchiveHandle>,
    settings: &ServerSettings,
    store: &dyn Store,
    budget: &Budget,
) -> Result<Option<Archiver>, FatalError> {
    let Some(archive) = archive else { return Ok(None) };
    let Some(source) = store.maintenance().and_then(|files| files.archive_source()) else {
        return Ok(None);
    };

    if archive.is_new_to(&*source) {
        check_location(settings)?;
    }

    let options = ArchiverOptions {
        every: settings.archive.interval(),
        keep: settings.archive.retention(),
        check_database: kvstore_embedded::check_database,
        budget: budget.clone(),
        clock: Arc::new(SystemClock::default()),
    };
    Ok(Some(Archiver::start(archive, source, options).await?))
}

/// Rejects an archive directory that belongs to a data directory or a backup. This accesses the
/// directory, so it can block on a hung mount.
pub(crate) fn check_location(settings: &ServerSettings) -> Result<(), FatalError> {
    // An invalid setting is reported by `from_settings`, which the server calls earlier at startup.
    let Ok(Some(location)) = settings.archive.location() else { return Ok(()) };
    let Some(dir) = location.directory() else { return Ok(()) };
    if !belongs_to_data_dir_or_backup(dir, &settings.data_dir) {
        return Ok(());
    }

    let reason = format!(
        "the archive location {location} is a data directory or a backup, or is inside one; \
         specify a dedicated directory, preferably on another disk"
    );
    Err(FatalError::new(Exit::Error, reason))
}

fn belongs_to_data_dir_or_backup(dir: &Path, data_dir: &Path) -> bool {
    let is_in_data_dir = match (fs::canonicalize(dir), fs::canonicalize(data_dir)) {
        (Ok(dir), Ok(data_dir)) => dir.starts_with(data_dir),
        _ => false,
    };

    // `find_enclosing_dir` only examines the ancestors of a path, so pass it a path below `dir`.
    let child = dir.join("files");
    is_in_data_dir || BackupDir::is_backup(dir) || find_enclosing_dir(&child).is_some()
}

/// A restorable range as it appears in JSON output.
pub(crate) fn restorable_range_json(span: &RestorableRange) -> serde_json::Value {
    serde_json::json!({
        "history": span.history.to_string(),
        "from": format_time(span.from.stamp),
        "to": format_time(span.to.stamp),
        "from_revision": span.from.revision.0,
        "to_revision": span.to.revision.0,
    })
}
