//! Claims record which objects in `files/` kvstore wrote, so that retention never deletes an object
//! of another application.
//!
//! Normally, a manifest proves that the files it lists belong to kvstore. However, there are two
//! periods in which no manifest lists a file: while a snapshot is being uploaded, and between the
//! deletion of a manifest and the deletion of its files. kvstore writes a claim before each of
//! these periods. If the upload or the deletion is interrupted, retention later finds the leftover
//! files through the claim.
//!
//! A claim contains one file hash per line and is named after the BLAKE3 hash of its contents.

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
    let contents = match archive.get(path).await {
        Ok(contents) => contents,
        Err(ArchiveError::Missing(_)) => return Ok(None),
        Err(error) => return Err(error),
    };
    if path_of(&contents) != path {
        return Ok(None);
    }

    Ok(Some(String::from_utf8_lossy(&contents).lines().map(str::to_owned).collect()))
}

fn path_of(contents: &[u8]) -> String {
    format!("{FILES}/{}{CLAIM_SUFFIX}", blake3::hash(contents).to_hex())
}
