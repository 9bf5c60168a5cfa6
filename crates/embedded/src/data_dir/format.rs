//! The data format number in a directory's `IDENTITY` file.
//!
//! The format number also identifies the owner of the directory:
//!
//! | Format | Standalone node | Cluster node |
//! |---|---|---|
//! | Uses RocksDB's write-ahead log | 1 | |
//! | Contains no collections | 2 | 3 |
//! | May contain collections | 4 | 5 |
//! | May also contain field TTLs | 6 | 7 |
//!
//! The formats in the last three rows use the same files. The numbers differ so that a version
//! refuses to open a directory that may contain a kind of data that it would mishandle. Startup
//! therefore raises the number to that of the last row.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

/// The text before the number in the `IDENTITY` file.
pub(super) const FORMAT_LABEL: &str = "kvstore format ";

/// The data format that a standalone node writes.
pub const DATA_FORMAT: u32 = 6;

/// The data format of a cluster node. The state is stored as on a standalone node, but the log is
/// the Raft log in `raft/`.
pub(super) const CLUSTER_FORMAT: u32 = 7;

/// Determines who orders the writes to a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryOwner {
    /// A standalone node.
    Standalone,
    /// The cluster that this node belongs to.
    Cluster,
}

impl DirectoryOwner {
    /// Returns the owner that a format number identifies, or `None` for an unknown format.
    pub(super) const fn of_format(format: u32) -> Option<Self> {
        match format {
            1 | 2 | 4 | DATA_FORMAT => Some(Self::Standalone),
            3 | 5 | CLUSTER_FORMAT => Some(Self::Cluster),
            _ => None,
        }
    }

    /// Returns the format that this version writes.
    pub(super) const fn format(self) -> u32 {
        match self {
            Self::Standalone => DATA_FORMAT,
            Self::Cluster => CLUSTER_FORMAT,
        }
    }
}

/// Returns whether the text of an identity file has format 1.
pub(super) fn is_format_1(identity: &str) -> bool {
    identity.lines().any(|line| line.strip_prefix(FORMAT_LABEL).map(str::trim) == Some("1"))
}

/// Raises the format number of a directory to the current one, unless it has that number already.
pub(super) fn raise_format(root: &Path, owner: DirectoryOwner) -> io::Result<()> {
    let path = root.join("IDENTITY");
    let text = fs::read_to_string(&path)?;

    // Format 1 has different files, so only their conversion may replace that number
    // (`rocksdb/format_1/mod.rs`).
    let new = owner.format();
    let Some(offset) = (2..new).find_map(|old| text.find(&format!("{FORMAT_LABEL}{old}"))) else {
        return Ok(());
    };

    // Overwriting a single digit is atomic. Unlike a new file, it also needs no free disk space.
    let file = File::options().write(true).open(&path)?;
    file.write_all_at(new.to_string().as_bytes(), (offset + FORMAT_LABEL.len()) as u64)?;
    file.sync_all()
}
