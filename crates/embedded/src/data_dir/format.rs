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
//! refuses to open a directory that may contain a [`DataFeature`] that it lacks.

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
const DATA_FORMAT_WITHOUT_FIELD_TTLS: u32 = 4;
const DATA_FORMAT_WITHOUT_COLLECTIONS: u32 = 2;
const DATA_FORMAT_WITH_ROCKSDB_LOG: u32 = 1;

/// The data format of a cluster node. The state is stored as on a standalone node, but the log is
/// the Raft log in `raft/`.
pub(super) const CLUSTER_FORMAT: u32 = 7;
const CLUSTER_FORMAT_WITHOUT_FIELD_TTLS: u32 = 5;
/// A cluster node starts with this format and keeps it until its cluster enables collections, so
/// that the node can be downgraded until then.
const CLUSTER_FORMAT_WITHOUT_COLLECTIONS: u32 = 3;

/// A kind of data that older versions would mishandle. Each feature includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataFeature {
    /// An older version would list the internal entries of a collection as ordinary keys, delete
    /// them, or rename a head without updating its tree.
    Collections,
    /// An older version would report a hash with field TTLs as corrupt, and never expire its
    /// fields.
    FieldTtls,
}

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
            // Startup converts the oldest format and updates the number (`rocksdb/format_1/mod.rs`).
            DATA_FORMAT_WITH_ROCKSDB_LOG
            | DATA_FORMAT_WITHOUT_COLLECTIONS
            | DATA_FORMAT_WITHOUT_FIELD_TTLS
            | DATA_FORMAT => Some(Self::Standalone),
            CLUSTER_FORMAT_WITHOUT_COLLECTIONS
            | CLUSTER_FORMAT_WITHOUT_FIELD_TTLS
            | CLUSTER_FORMAT => Some(Self::Cluster),
            _ => None,
        }
    }

    pub(super) const fn initial_format(self) -> u32 {
        match self {
            Self::Standalone => DATA_FORMAT,
            Self::Cluster => CLUSTER_FORMAT_WITHOUT_COLLECTIONS,
        }
    }

    /// Returns the first format that may contain a feature.
    const fn format_with(self, feature: DataFeature) -> u32 {
        match (self, feature) {
            (Self::Standalone, DataFeature::Collections) => DATA_FORMAT_WITHOUT_FIELD_TTLS,
            (Self::Standalone, DataFeature::FieldTtls) => DATA_FORMAT,
            (Self::Cluster, DataFeature::Collections) => CLUSTER_FORMAT_WITHOUT_FIELD_TTLS,
            (Self::Cluster, DataFeature::FieldTtls) => CLUSTER_FORMAT,
        }
    }
}

/// Raises the format number so that versions without `feature` reject the directory. Does nothing
/// if the number is high enough already.
pub(crate) fn allow_feature(
    root: &Path,
    owner: DirectoryOwner,
    feature: DataFeature,
) -> io::Result<()> {
    let path = root.join("IDENTITY");
    let text = fs::read_to_string(&path)?;

    // The search covers the formats from 2 to just below `new`. It excludes format 1, which has
    // different files, so that only the conversion of those files may replace that number.
    let new = owner.format_with(feature);
    let mut older_formats = DATA_FORMAT_WITHOUT_COLLECTIONS..new;
    let Some(offset) = older_formats.find_map(|old| text.find(&format!("{FORMAT_LABEL}{old}")))
    else {
        return Ok(());
    };

    // Overwriting a single digit is atomic. Unlike a new file, it also needs no free disk space.
    let file = File::options().write(true).open(&path)?;
    file.write_all_at(new.to_string().as_bytes(), (offset + FORMAT_LABEL.len()) as u64)?;
    file.sync_all()
}
