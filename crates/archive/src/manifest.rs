//! The manifest of a snapshot. It is a JSON document that lists each storage engine file with its
//! size and BLAKE3 hash, followed by a checksum (`seal.rs`).

use std::time::Duration;

use kvstore_storage::RecordId;
use kvstore_types::backup::is_plain;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    error::ArchiveError,
    object::ArchiveObject,
    seal::{seal, unseal},
};

/// The format version. Increment it if the format of the manifest or of the storage engine files
/// changes. So far, formats differ only in what the files may contain: format 2 added collections,
/// and format 3 added field TTLs.
const FORMAT: u32 = 3;
/// The prefix of the files in an archive.
pub(crate) const FILES: &str = "files";
/// The suffix of a claim's name under that prefix (see `claim.rs`).
pub(crate) const CLAIM_SUFFIX: &str = ".claim";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotManifest {
    format: u32,
    /// The kvstore version that wrote the manifest.
    kvstore: String,
    /// The stores that this store was restored from.
    pub(crate) origins: Vec<String>,
    /// The last records of the histories that point-in-time restores deliberately abandoned, each
    /// as a record number and an incarnation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    abandoned: Vec<(u64, u64)>,
    /// The retention period of the server that wrote the manifest. A server that runs on the
    /// restored store adopts this period unless another one is configured.
    #[serde(default)]
    keep_seconds: Option<u64>,
    pub(crate) files: Vec<ManifestFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestFile {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) blake3: String,
}

impl ManifestFile {
    /// Returns the file's path relative to the archive location.
    pub(crate) fn path(&self) -> String {
        format!("{FILES}/{}", self.blake3)
    }

    /// Returns the file's path and original name, for messages.
    pub(crate) fn label(&self) -> String {
        format!("{} ({})", self.path(), self.name)
    }
}

/// Returns whether a name is a BLAKE3 hash in hex.
pub(crate) fn is_hash(name: &str) -> bool {
    blake3::Hash::from_hex(name).is_ok()
}

impl SnapshotManifest {
    pub(crate) fn new(
        origins: Vec<String>,
        abandoned: &[RecordId],
        keep: Duration,
        files: Vec<ManifestFile>,
    ) -> Self {
        let abandoned = abandoned.iter().map(|end| (end.number, end.incarnation)).collect();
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
        self.abandoned
            .iter()
            .map(|&(number, incarnation_id)| RecordId { number, incarnation: incarnation_id })
    }

    pub(crate) fn retention_period(&self) -> Option<Duration> {
        self.keep_seconds.map(Duration::from_secs)
    }

    /// Returns the total size of the snapshot's files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    pub(crate) fn encode(&self, object: &ArchiveObject) -> Result<Vec<u8>, ArchiveError> {
        let json = serde_json::to_vec_pretty(self).map_err(|error| {
            ArchiveError::internal(&format!("cannot encode a manifest: {error}"))
        })?;
        Ok(seal(object, json))
    }

    pub(crate) fn decode(object: &ArchiveObject, sealed: &[u8]) -> Result<Self, ArchiveError> {
        let json = unseal(object, sealed)?;

        let FormatProbe { format } = parse_json(object, json)?;
        if format > FORMAT {
            return Err(ArchiveError::UnsupportedFormat(object.to_string()));
        }

        let manifest: Self = parse_json(object, json)?;
        let invalid =
            manifest.files.iter().find(|file| !is_plain(&file.name) || !is_hash(&file.blake3));
        if let Some(file) = invalid {
            let reason = format!("{:?} is not a valid file name", file.label());
            return Err(ArchiveError::corrupt(object, &reason));
        }

        Ok(manifest)
    }
}

/// The version of a manifest. It is read first, because a newer format may have different fields.
#[derive(Deserialize)]
struct FormatProbe {
    format: u32,
}

fn parse_json<T: DeserializeOwned>(object: &ArchiveObject, json: &[u8]) -> Result<T, ArchiveError> {
    serde_json::from_slice(json).map_err(|error| ArchiveError::corrupt(object, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::ObjectKind;

    #[test]
    fn newer_format_and_path_traversal_are_rejected() {
        let object = ArchiveObject::new(
            &"s".into(),
            ObjectKind::Snapshot { taken: Default::default() },
            Default::default(),
            Default::default(),
        );
        let manifest = |name: &str| {
            SnapshotManifest::new(
                Vec::new(),
                &[],
                Duration::ZERO,
                vec![ManifestFile { name: name.into(), bytes: 1, blake3: "0".repeat(64) }],
            )
        };
        assert_eq!(
            SnapshotManifest::decode(&object, &manifest("1.sst").encode(&object).unwrap()).unwrap(),
            manifest("1.sst")
        );
        assert!(matches!(
            SnapshotManifest::decode(&object, &manifest("../1.sst").encode(&object).unwrap()),
            Err(ArchiveError::Corrupt { .. })
        ));
        assert!(matches!(
            SnapshotManifest::decode(&object, &seal(&object, br#"{"format": 4}"#.into())),
            Err(ArchiveError::UnsupportedFormat(_))
        ));
    }
}
