//! The list of a snapshot: JSON that names each file of the tables with its length and its BLAKE3, and the checksum (`seal.rs`).

use std::time::Duration;

use kvstore_storage::RecordId;
use kvstore_types::backup::is_plain;
use serde::{Deserialize, Serialize};

use crate::{
    error::ArchiveError,
    object::Object,
    seal::{seal, unseal},
};

/// It rises with the form of the list, and with that of the tables.
const FORMAT: u32 = 1;
/// The folder of files in a place.
pub(crate) const FILES: &str = "files";
/// The end of the name of a claim in that folder (see `claim.rs`).
pub(crate) const CLAIM_SUFFIX: &str = ".claim";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotList {
    format: u32,
    /// The version that wrote it.
    kvstore: String,
    /// The stores that this one was made from.
    pub(crate) origins: Vec<String>,
    /// The ends of the histories that point-in-time restores deliberately left behind, each as a record number and a run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    abandoned: Vec<(u64, u64)>,
    /// The retention period of the server, which a restored server adopts unless it is given another one.
    #[serde(default)]
    keep_seconds: Option<u64>,
    pub(crate) files: Vec<ListedFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ListedFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) blake3: String,
}

impl ListedFile {
    /// Its path in the place.
    pub(crate) fn path(&self) -> String {
        format!("{FILES}/{}", self.blake3)
    }

    /// Its path and its name, for messages.
    pub(crate) fn label(&self) -> String {
        format!("{} ({})", self.path(), self.name)
    }
}

/// Whether a name is the hex digits of a BLAKE3.
pub(crate) fn is_hash(name: &str) -> bool {
    blake3::Hash::from_hex(name).is_ok()
}

impl SnapshotList {
    pub(crate) fn new(
        origins: Vec<String>,
        abandoned: &[RecordId],
        keep: Duration,
        files: Vec<ListedFile>,
    ) -> Self {
        let abandoned = abandoned.iter().map(|end| (end.number, end.run)).collect();
        Self {
            format: FORMAT,
            kvstore: env!("CARGO_PKG_VERSION").into(),
            origins,
            abandoned,
            keep_seconds: Some(keep.as_secs()),
            files,
        }
    }

    pub(crate) fn abandoned(&self) -> impl Iterator<Item = RecordId> {
        self.abandoned.iter().map(|&(number, run)| RecordId { number, run })
    }

    pub(crate) fn keep(&self) -> Option<Duration> {
        self.keep_seconds.map(Duration::from_secs)
    }

    /// The total size of the snapshot's files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    pub(crate) fn encode(&self, object: &Object) -> Vec<u8> {
        // Texts and numbers always have a JSON form.
        seal(object, serde_json::to_vec_pretty(self).unwrap_or_default())
    }

    pub(crate) fn decode(object: &Object, sealed: &[u8]) -> Result<Self, ArchiveError> {
        #[derive(Deserialize)]
        struct Head {
            format: u32,
        }
        let json = unseal(object, sealed)?;
        let damaged = |error| ArchiveError::damaged(object, &error);
        if serde_json::from_slice::<Head>(json).map_err(damaged)?.format > FORMAT {
            return Err(ArchiveError::Newer(object.to_string()));
        }
        let list: Self = serde_json::from_slice(json).map_err(damaged)?;
        match list.files.iter().find(|file| !is_plain(&file.name) || !is_hash(&file.blake3)) {
            Some(file) => Err(ArchiveError::damaged(
                object,
                &format!("{:?} is not the name of a file", file.label()),
            )),
            None => Ok(list),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Kind;

    #[test]
    fn a_newer_list_and_a_name_that_leaves_the_directory_are_refused() {
        let object = Object::new(
            &"s".into(),
            Kind::Snapshot { taken: Default::default() },
            Default::default(),
            Default::default(),
        );
        let list = |name: &str| {
            SnapshotList::new(
                Vec::new(),
                &[],
                Duration::ZERO,
                vec![ListedFile { name: name.into(), bytes: 1, blake3: "0".repeat(64) }],
            )
        };
        assert_eq!(
            SnapshotList::decode(&object, &list("1.sst").encode(&object)).unwrap(),
            list("1.sst")
        );
        assert!(matches!(
            SnapshotList::decode(&object, &list("../1.sst").encode(&object)),
            Err(ArchiveError::Damaged { .. })
        ));
        assert!(matches!(
            SnapshotList::decode(&object, &seal(&object, br#"{"format": 2}"#.into())),
            Err(ArchiveError::Newer(_))
        ));
    }
}
