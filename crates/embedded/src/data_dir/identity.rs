//! The `IDENTITY` file of a data directory, which records the data format, a random store ID, and
//! where the data came from.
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
//!
//! The file is text. Only the first two lines below are always present. A log record is written as
//! its number and its *incarnation*, which is the random ID of the run that wrote the record:
//!
//! ```text
//! kvstore format <number>
//! id <32 hex digits>
//! restored from <store> at revision <n>   the source of a restored backup
//! made from <store>                       an earlier store that this data descends from
//! continues record <record>               the last record restored from an archive
//! abandons record <record>                the end of the history that a restore discarded
//! revisions continue above <n>            the highest revision that others may have issued
//! keeps tokens                            the restore kept the API tokens
//! begun at record <record>                the last record when a cluster was bootstrapped
//! ```

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

use kvstore_storage::OpenError;
use kvstore_types::Revision;

use super::{current, open_errors::unusable};
use crate::log::wal::RecordId;

/// The data format that a standalone node writes.
pub const DATA_FORMAT: u32 = 6;
const DATA_FORMAT_WITHOUT_FIELD_TTLS: u32 = 4;
const DATA_FORMAT_WITHOUT_COLLECTIONS: u32 = 2;
const DATA_FORMAT_WITH_ROCKSDB_LOG: u32 = 1;
const FORMAT_LABEL: &str = "kvstore format ";
const RESTORED_FROM: &str = "restored from ";
const MADE_FROM: &str = "made from ";
const CONTINUES: &str = "continues record ";
const ABANDONS: &str = "abandons record ";
const REVISION_FLOOR: &str = "revisions continue above ";
const KEEPS_TOKENS: &str = "keeps tokens";
const AT_REVISION: &str = " at revision ";
const BOOTSTRAPPED_AT: &str = "begun at record ";
/// The data format of a cluster node. The state is stored as on a standalone node, but the log is
/// the Raft log in `raft/`.
const CLUSTER_FORMAT: u32 = 7;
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
    /// An older version would report a hash with field TTLs as corrupt, and never expire its fields.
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
    const fn of_format(format: u32) -> Option<Self> {
        match format {
            // Startup converts the oldest format and updates the number (`rocksdb/format_1.rs`).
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

    const fn initial_format(self) -> u32 {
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

/// Whether a restored store keeps the API tokens of the original store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TokenPolicy {
    #[default]
    Drop,
    Keep,
}

/// The earlier stores that this data descends from. The lineage determines whether this store may
/// continue their archive.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lineage {
    /// The names that identify the earlier stores in an archive.
    pub(crate) origins: Vec<String>,
    /// The last record that was restored from an archive, identified by the ID that it has in the
    /// archive.
    pub(crate) continued: Option<RecordId>,
    /// The last record of the history that a point-in-time restore discarded.
    pub(crate) abandoned: Option<RecordId>,
    /// Other stores may have issued revisions up to this one, so the restored store skips past it.
    pub(crate) revision_floor: Option<Revision>,
    pub(crate) tokens: TokenPolicy,
}

impl Lineage {
    pub(crate) fn parse(text: &str) -> Self {
        let origins = text.lines().filter_map(parse_origin).map(str::to_owned).collect();
        let revision_floor =
            text.lines().find_map(|line| line.strip_prefix(REVISION_FLOOR)?.trim().parse().ok());
        let keeps_tokens = text.lines().any(|line| line.trim() == KEEPS_TOKENS);

        Self {
            origins,
            continued: parse_record_id(text, CONTINUES),
            abandoned: parse_record_id(text, ABANDONS),
            revision_floor: revision_floor.map(Revision),
            tokens: if keeps_tokens { TokenPolicy::Keep } else { TokenPolicy::Drop },
        }
    }

    /// Formats the lineage as lines of an identity file.
    pub(crate) fn lines(&self) -> String {
        let mut text = String::new();
        for origin in &self.origins {
            text += &format!("{MADE_FROM}{origin}\n");
        }

        if let Some(record) = self.continued {
            text += &record_id_line(CONTINUES, record);
        }
        if let Some(record) = self.abandoned {
            text += &record_id_line(ABANDONS, record);
        }

        if let Some(revision) = self.revision_floor {
            text += &format!("{REVISION_FLOOR}{revision}\n");
        }
        if self.tokens == TokenPolicy::Keep {
            text += &format!("{KEEPS_TOKENS}\n");
        }
        text
    }
}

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

/// Returns the identity file of a node that bootstraps a cluster from its existing data, which ends
/// at the given record of its previous log.
pub(crate) fn bootstrap_identity(id: &str, end: RecordId) -> String {
    format!("{FORMAT_LABEL}{CLUSTER_FORMAT}\nid {id}\n{}", record_id_line(BOOTSTRAPPED_AT, end))
}

/// Returns the last log record that the data contained when a cluster was bootstrapped from it.
pub(crate) fn bootstrap_record(text: &str) -> Option<RecordId> {
    parse_record_id(text, BOOTSTRAPPED_AT)
}

/// Returns the name of the earlier store if the line names one.
fn parse_origin(line: &str) -> Option<&str> {
    let rest = line.strip_prefix(RESTORED_FROM).or(line.strip_prefix(MADE_FROM))?;
    rest.split(' ').next()
}

fn record_id_line(prefix: &str, RecordId { number, incarnation }: RecordId) -> String {
    format!("{prefix}{number} {incarnation}\n")
}

fn parse_record_id(text: &str, prefix: &str) -> Option<RecordId> {
    let fields = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    let (number, incarnation) = fields.trim().split_once(' ')?;
    Some(RecordId { number: number.parse().ok()?, incarnation: incarnation.parse().ok()? })
}

pub fn new_id() -> io::Result<String> {
    let mut id = [0_u8; 16];
    getrandom::fill(&mut id).map_err(io::Error::other)?;
    Ok(format!("{:032x}", u128::from_be_bytes(id)))
}

pub(crate) fn restored_line(from: &str, revision: Revision) -> String {
    format!("{RESTORED_FROM}{from}{AT_REVISION}{revision}\n")
}

pub(crate) fn restored_at(text: &str) -> Option<Revision> {
    let line = text.lines().find(|line| line.starts_with(RESTORED_FROM))?;
    let (_, revision) = line.rsplit_once(AT_REVISION)?;
    revision.trim().parse().ok().map(Revision)
}

/// The identity of a new store.
pub(crate) struct NewIdentity {
    pub(crate) id: String,
    /// The contents of the identity file.
    pub(crate) text: String,
}

pub(crate) fn new_identity(owner: DirectoryOwner) -> io::Result<NewIdentity> {
    let id = new_id()?;
    let text = format!("{FORMAT_LABEL}{}\nid {id}\n", owner.initial_format());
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
pub(crate) fn foreign_files(root: &Path) -> io::Result<Option<String>> {
    // A new file system has lost+found.
    kvstore_storage::describe_entries(
        root,
        &["LOCK", "IDENTITY.new", "RESTORING.new", "lost+found"],
    )
}
