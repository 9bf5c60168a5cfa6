//! Claims record which objects in `files/` kvstore wrote, so that retention never deletes an object
//! of another application.
//!
//! A manifest proves that its files belong to kvstore. A claim provides the same proof while no
//! manifest does: before a snapshot is published, and after its manifest has been deleted. If
//! either operation is interrupted, a later cleanup finds the files through the claim. A claim
//! contains one hash per line and is named after the BLAKE3 hash of its contents.

use std::collections::BTreeSet;

use crate::{
    archive::ArchiveHandle,
    error::ArchiveError,
    manifest::{CLAIM_SUFFIX, FILES},
};

/// Stores a claim on these files and returns its path, or `None` if there are no files.
pub(crate) async fn write(
    archive: &ArchiveHandle,
    hashes: &BTreeSet<String>,
) -> Result<Option<String>, ArchiveError> {
    if hashes.is_empty() {
        return Ok(None);
    }
    let contents: String = hashes.iter().flat_map(|hash| [hash.as_str(), "\n"]).collect();
    let path = path_of(contents.as_bytes());
    archive.put(path.clone(), contents.into()).await?;
    Ok(Some(path))
}

/// Returns the hashes in a claim, or `None` if the object no longer exists or is not an intact
/// claim.
pub(crate) async fn read(
    archive: &ArchiveHandle,
    path: &str,
) -> Result<Option<Vec<String>>, ArchiveError> {
    match archive.get(path).await {
        Ok(contents) => Ok((path_of(&contents) == path)
            .then(|| String::from_utf8_lossy(&contents).lines().map(str::to_owned).collect())),
        Err(ArchiveError::Missing(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

fn path_of(contents: &[u8]) -> String {
    format!("{FILES}/{}{CLAIM_SUFFIX}", blake3::hash(contents).to_hex())
}
