//! Checks that a small object can be written, listed, read and deleted at the archive location, and
//! that the location does not contain the archive of a different store.

use std::time::Instant;

use kvstore_objects::{ArchiveLocation, StorageErrorKind, error_kind, message};
use object_store::{ObjectStore, ObjectStoreExt, path::Path};

use super::diagnosis::Diagnosis;
use crate::settings::{ServerSettings, aws_settings};

const CHECK: &str = "archive";
/// The size of the parts in which the server uploads large files.
const PART_BYTES: usize = 8 << 20;
const CONTENT: &[u8] = b"Written by `kvstore doctor`. It may be deleted.\n";

/// Returns `None` if the settings contain no valid archive location.
pub(super) async fn diagnose(settings: &ServerSettings) -> Option<Diagnosis> {
    let Ok(Some(location)) = settings.archive.location() else { return None };
    Some(diagnose_location(&location, settings).await)
}

async fn diagnose_location(location: &ArchiveLocation, settings: &ServerSettings) -> Diagnosis {
    let started = Instant::now();
    if let Err(error) = crate::serve::archive::check_location(settings) {
        return problem(&error.to_string(), StorageErrorKind::Misconfigured);
    }

    let probed = match kvstore_objects::open(location, &aws_settings()) {
        Ok(store) => probe_object(&*store).await,
        Err(error) => return problem(&error.to_string(), StorageErrorKind::Misconfigured),
    };
    let is_consistent = match probed {
        Ok(is_consistent) => is_consistent,
        Err(error) => return problem(&message(&error), error_kind(&error)),
    };
    if !is_consistent {
        let detail =
            format!("{location} did not list a new object, or returned different contents");
        return Diagnosis::problem(
            CHECK,
            detail,
            "use strongly consistent storage, without a cache",
        );
    }
    let probe_time = started.elapsed();

    if let Some(conflict) = store_conflict(settings).await {
        return problem(&conflict, StorageErrorKind::Misconfigured);
    }

    let detail = format!(
        "an object was written, listed, read and deleted in {location}, in {probe_time:.0?}"
    );
    Diagnosis::ok(CHECK, detail)
}

/// Returns the error that the first startup with this location would report. Clusters are not
/// checked, because the cluster ID is not in the identity file.
async fn store_conflict(settings: &ServerSettings) -> Option<String> {
    let Ok(Some(archive)) = crate::serve::archive::from_settings(settings) else { return None };
    let is_standalone = matches!(settings.cluster_node_urls(), Ok(None));
    if !is_standalone {
        return None;
    }

    let names = kvstore_embedded::archive_names(&settings.data_dir);
    kvstore_archive::validate_location(&archive, &names).await.err().map(|error| error.to_string())
}

/// Writes a test object and returns whether it can be listed and read back unchanged. The object is
/// deleted even after a failure.
async fn probe_object(store: &dyn ObjectStore) -> object_store::Result<bool> {
    let name = Path::from(format!("kvstore-doctor-{:016x}", rand::random::<u64>()));
    store.put(&name, CONTENT.into()).await?;

    let verified = verify_object(store, &name).await;
    let deleted = store.delete(&name).await;

    let is_verified = verified?;
    deleted?;
    Ok(is_verified)
}

async fn verify_object(store: &dyn ObjectStore, name: &Path) -> object_store::Result<bool> {
    let listing = store.list_with_delimiter(None).await?;
    let is_listed = listing.objects.iter().any(|object| object.location == *name);
    let is_intact = store.get(name).await?.bytes().await? == CONTENT;
    try_multipart_upload(store, name).await?;
    Ok(is_intact && is_listed)
}

/// Uploads one full-size part, which reveals a request size limit that small objects do not reach.
async fn try_multipart_upload(store: &dyn ObjectStore, name: &Path) -> object_store::Result<()> {
    let mut upload = store.put_multipart(name).await?;
    if let Err(error) = upload.put_part(vec![0; PART_BYTES].into()).await {
        let _ = upload.abort().await;
        return Err(error);
    }
    upload.complete().await.map(drop)
}

/// Builds a diagnosis from an error message. Any text after the first semicolon is used as the
/// advice.
fn problem(message: &str, kind: StorageErrorKind) -> Diagnosis {
    let default_advice = match kind {
        StorageErrorKind::Misconfigured => "correct --archive or the setting in the message",
        StorageErrorKind::Unreachable => {
            "check the network, the storage service and AWS_ENDPOINT_URL"
        }
    };

    let (detail, advice) = message.split_once("; ").unwrap_or((message, default_advice));
    Diagnosis::problem(CHECK, detail, advice)
}
