//! The `IDENTITY` file of a data directory, which is text and starts with these two lines:
//!
//! ```text
//! kvstore format <number>
//! id <32 hex digits>
//! ```
//!
//! The format number (`format.rs`) also says whether a standalone node or a cluster node owns the
//! directory. Any further lines record where the data came from (`lineage.rs`).

use std::{io, path::Path};

use kvstore_storage::OpenError;

use super::{
    current,
    format::{CLUSTER_FORMAT, DATA_FORMAT, DirectoryOwner, FORMAT_LABEL},
    gitignore,
    lineage::bootstrap_line,
    open_errors::unusable,
};
use crate::log::wal::RecordId;

/// Returns the archive name of the cluster with this number.
pub fn cluster_name(number: u32) -> String {
    format!("cluster-{number:08x}")
}

/// Validates the data format and returns the store ID. If `owner` is `None`, both the standalone
/// and the cluster format are accepted.
pub(crate) fn check_identity(
    root: &Path,
    text: &str,
    owner: Option<DirectoryOwner>,
) -> Result<String, OpenError> {
    let format =
        text.lines().find_map(|line| line.strip_prefix(FORMAT_LABEL)?.trim().parse::<u32>().ok());
    let Some(format) = format else { return Err(missing_identity_error(root)) };
    if format > CLUSTER_FORMAT {
        let path = root.to_owned();
        return Err(OpenError::Newer { path, found: format, supported: CLUSTER_FORMAT });
    }

    let Some(found_owner) = DirectoryOwner::of_format(format) else {
        return Err(missing_identity_error(root));
    };
    if owner.is_some_and(|expected| expected != found_owner) {
        return Err(wrong_owner_error(root, found_owner));
    }

    let id = text.lines().find_map(|line| line.strip_prefix("id "));
    id.map(|id| id.trim().to_owned()).ok_or_else(|| missing_identity_error(root))
}

/// Returns the error for a directory of `found_owner` that the other kind of node tried to open.
fn wrong_owner_error(root: &Path, found_owner: DirectoryOwner) -> OpenError {
    let reason = match found_owner {
        DirectoryOwner::Cluster => {
            "it belongs to a cluster node, which must be started with REPLICA_NODES"
        }
        DirectoryOwner::Standalone => {
            "it contains the data of a standalone node, but REPLICA_NODES is set. To convert it, \
             see `kvstore cluster init`"
        }
    };
    unusable(root, reason)
}

/// Returns the identity file of a node that bootstraps a cluster from its existing data, which ends
/// at the given record of its previous log.
pub(crate) fn bootstrap_identity(id: &str, end: RecordId) -> String {
    format!("{FORMAT_LABEL}{CLUSTER_FORMAT}\nid {id}\n{}", bootstrap_line(end))
}

pub fn new_id() -> io::Result<String> {
    let mut id = [0_u8; 16];
    getrandom::fill(&mut id).map_err(io::Error::other)?;
    Ok(format!("{:032x}", u128::from_be_bytes(id)))
}

/// The identity of a new store.
pub(crate) struct NewIdentity {
    pub(crate) id: String,
    /// The contents of the identity file.
    pub(crate) text: String,
}

pub(crate) fn new_identity(owner: DirectoryOwner) -> io::Result<NewIdentity> {
    let id = new_id()?;
    let text = format!("{FORMAT_LABEL}{}\nid {id}\n", owner.format());
    Ok(NewIdentity { id, text })
}

/// Returns the error for a directory that has no valid identity file.
pub(crate) fn missing_identity_error(root: &Path) -> OpenError {
    let has_databases = current::databases(root).is_ok_and(|databases| !databases.is_empty());
    if !has_databases {
        let found = foreign_files(root).ok().flatten().unwrap_or_else(|| "no store".to_owned());
        return OpenError::NotADataDir { path: root.to_owned(), found };
    }

    OpenError::Incomplete(format!(
        "{} is missing or malformed, but the directory contains databases. Nothing was changed. \
         If the directory was copied, copy it again. Otherwise, restore a backup or write two \
         lines to the file: `kvstore format {DATA_FORMAT}`, and `id` followed by the 32 digits \
         that come after `store` in MARK",
        root.join("IDENTITY").display()
    ))
}

/// Names the files in a directory, other than those left by an interrupted first startup.
pub fn foreign_files(root: &Path) -> io::Result<Option<String>> {
    // A new file system has lost+found, and `rm -r DIR/*` leaves the file for Git behind.
    kvstore_storage::describe_entries(
        root,
        &["LOCK", "IDENTITY.new", "RESTORING.new", "lost+found", gitignore::FILE],
    )
}
