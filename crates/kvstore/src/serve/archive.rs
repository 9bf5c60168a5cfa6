//! Wiring of the continuous archive: a place as an `Archive`, and the archiver of a server.

use std::{fs, path::Path, sync::Arc};

use kvstore_archive::{Archive, ArchiveError, Archiver, ArchiverOptions, Span, time_text};
use kvstore_objects::{Fault, Place};
use kvstore_storage::{BackupDir, Budget, Store, SystemClock, lies_within};

use crate::{
    error::Fatal,
    exit::Exit,
    settings::{Settings, object_access},
};

/// The archive at a place, for a restore or a check. Sends no request.
pub(crate) fn to_read(place: &Place) -> Result<Archive, Fatal> {
    Ok(open(place)?.retrying(|error| kvstore_objects::fault(error) == Fault::Unreachable))
}

/// A restorable range as it appears in JSON output.
pub(crate) fn span_json(span: &Span) -> serde_json::Value {
    serde_json::json!({
        "history": span.history.to_string(), "from": time_text(span.from.stamp), "to": time_text(span.to.stamp),
        "from_revision": span.from.revision.0, "to_revision": span.to.revision.0,
    })
}

fn open(place: &Place) -> Result<Archive, Fatal> {
    // A relative directory is another one for a server that is started elsewhere.
    let absolute = place
        .directory()
        .and_then(|dir| std::path::absolute(dir).ok())
        .map(|dir| Place::from(&*dir));
    let place = absolute.as_ref().unwrap_or(place);
    let objects = kvstore_objects::open(place, &object_access())
        .map_err(|error| Fatal::new(Exit::Error, error.to_string()))?;
    let archive = Archive::new(objects, &place.to_string());
    Ok(if absolute.is_some() { archive.in_directory() } else { archive })
}

/// The archive of the settings, if there is one. Sends no request.
pub(crate) fn of_settings(settings: &Settings) -> anyhow::Result<Option<Archive>> {
    Ok(settings.archive_place()?.as_ref().map(open).transpose()?)
}

/// Refuses a directory that belongs to something else. It waits for the place, which may be a mount that hangs.
pub(crate) fn check_place(settings: &Settings) -> Result<(), Fatal> {
    let place = settings.archive_place().ok().flatten();
    let Some(place) = place
        .filter(|place| place.directory().is_some_and(|dir| is_taken(dir, &settings.data_dir)))
    else {
        return Ok(());
    };
    let reason = format!(
        "the archive {place} is, or lies in, a data directory or a backup; name a directory of its own, best on another disk"
    );
    Err(Fatal::new(Exit::Error, reason))
}

fn is_taken(dir: &Path, data_dir: &Path) -> bool {
    let in_own = fs::canonicalize(dir)
        .ok()
        .zip(fs::canonicalize(data_dir).ok())
        .is_some_and(|(dir, data_dir)| dir.starts_with(data_dir));
    in_own || BackupDir::is_one(dir) || lies_within(&dir.join("files")).is_some()
}

/// Why this node must not form a new cluster: the place has an archive, so the cluster would serve an empty store in place of a lost one.
/// Only the first start with a place waits for it.
pub(crate) async fn objection(
    archive: Option<&Archive>,
    settings: &Settings,
) -> anyhow::Result<Option<String>> {
    let is_new = |archive: &&Archive| {
        kvstore_embedded::archive_place(&settings.data_dir).as_deref() != Some(archive.place())
    };
    let Some((archive, _)) = archive.filter(is_new).zip(settings.cluster()?) else {
        return Ok(None);
    };
    match kvstore_archive::admits(archive, &[]).await {
        Ok(()) => Ok(None),
        Err(ArchiveError::OtherStore { place, written }) => Ok(Some(format!(
            "{place} holds a store, last written at {written}, so no empty cluster is formed; on one node run `kvstore restore {place} --data-dir DIR` \
             with a new directory and `kvstore cluster init`, or name another place"
        ))),
        Err(error) => Err(Fatal::from(error).into()),
    }
}

/// Begins to archive a store. Only the first start with a place waits for it.
pub(crate) async fn start(
    archive: Option<Archive>,
    settings: &Settings,
    store: &dyn Store,
    budget: &Budget,
) -> Result<Option<Archiver>, Fatal> {
    let Some((archive, source)) =
        archive.and_then(|archive| Some((archive, store.archive_source()?)))
    else {
        return Ok(None);
    };
    if archive.is_new_to(&*source) {
        check_place(settings)?;
    }
    let options = ArchiverOptions {
        every: settings.archive_every(),
        keep: settings.archive_keep(),
        check_database: kvstore_embedded::check_database,
        budget: budget.clone(),
        clock: Arc::new(SystemClock::default()),
    };
    Ok(Some(Archiver::start(archive, source, options).await?))
}
