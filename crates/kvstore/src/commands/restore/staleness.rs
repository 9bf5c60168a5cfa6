//! Checks for `kvstore restore --if-new` whether an existing store is stale, which means that the
//! archive has writes that the store lacks.

use std::{path::Path, time::Duration};

use anyhow::bail;
use kvstore_archive::{is_archive, writes_after};
use kvstore_embedded::{archive_names, last_record, restore_point};
use kvstore_objects::ArchiveLocation;

use crate::{serve::archive, terminal::output::warn};

/// `--if-new` waits this long for the archive when it checks an existing store. An outage must not
/// prevent a server from starting.
const STALENESS_CHECK_MAX: Duration = Duration::from_secs(15);

/// Fails if the store in `data_dir` is stale. A failed comparison only causes a warning.
pub(super) async fn ensure_not_stale(
    data_dir: &Path,
    location: &ArchiveLocation,
) -> anyhow::Result<()> {
    // A cluster node, or a directory that is in use or unreadable, cannot be compared.
    let Some(local_end) = last_record(data_dir) else { return Ok(()) };
    // A directory that is not an archive has no writes that the store could lack.
    if location.directory().is_some_and(|dir| !is_archive(dir)) {
        return Ok(());
    }

    // The store's own name comes before the names of the stores that it was restored from.
    let names = archive_names(data_dir);
    let Some(store_name) = names.first() else { return Ok(()) };

    let comparison = async {
        let archive = archive::open_for_reading(location)?;
        let missing =
            writes_after(&archive, store_name, local_end, restore_point(data_dir)).await?;
        anyhow::Ok(missing)
    };
    let missing_writes = match tokio::time::timeout(STALENESS_CHECK_MAX, comparison).await {
        Ok(result) => result,
        Err(timeout) => Err(timeout.into()),
    };

    let dir = data_dir.display();
    match missing_writes {
        Ok(None) => Ok(()),
        Ok(Some(missing)) => bail!(
            "{dir} is stale, because it does not contain {missing} in {location}. Move the \
             directory away and run this command again. To continue without those writes \
             instead, start `kvstore serve` without running this command"
        ),
        Err(error) => Ok(warn(&format!("could not compare {dir} with the archive: {error}"))?),
    }
}
