//! The backup format: the archive entries (files) of a backup, their order, the manifest and the
//! checksums. All code that sends, receives, restores or verifies a backup must use these
//! definitions.
//!
//! ```text
//! kvstore-backup.json   first: the manifest, which identifies the store and lists the files
//! db/<name>             each data file, in manifest order
//! kvstore-backup.b3     last: BLAKE3 checksums of all earlier entries, for `b3sum --check`
//! ```
//!
//! A backup is transferred as a tar archive and stored as a directory with the same file names. An
//! interrupted transfer can be detected because the checksum file is missing.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Revision, Timestamp, limits::BACKUP_FILES_MAX};

/// The name of the manifest, which is the first entry of a backup.
pub const MANIFEST: &str = "kvstore-backup.json";
/// The name of the checksum file, which is the last entry of a backup.
pub const SUMS: &str = "kvstore-backup.b3";
/// The directory that contains the data files of a backup.
pub const FOLDER: &str = "db";
/// The backup format that this version writes, and the newest that it can read. This number must
/// equal the current version of a standalone node's data format. Old backups do not all follow that
/// rule: backup format 1 is also used for data format 2.
pub const FORMAT: u32 = 6;
const KIND: &str = "kvstore-backup";

/// The first entry of a backup. It identifies the source store and lists the data files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    kind: String,
    format: u32,
    /// The version of kvstore that wrote the backup.
    pub kvstore: String,
    /// The identity of the source store.
    pub identity: String,
    /// The backup contains every write up to this revision. It may also contain later writes that
    /// were committed while the backup was starting.
    revision: u64,
    /// The store clock at that revision, in microseconds since the Unix epoch.
    stamp_micros: i64,
    /// The data files, in the order in which they are sent.
    pub files: Vec<BackupFile>,
}

/// A data file in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// The file name, without the directory.
    pub name: String,
    /// The file size in bytes.
    pub bytes: u64,
}

/// The reason why a backup cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupFormatError {
    /// The input is not a kvstore backup.
    #[error("it is not a kvstore backup: {0}")]
    NotABackup(String),
    /// The backup was written in a newer format.
    #[error(
        "it uses backup format {found}, but this version only reads formats up to {FORMAT}; use a \
         newer version of kvstore"
    )]
    Newer {
        /// The format version of the backup.
        found: u32,
    },
    /// The input is a kvstore backup, but its metadata is invalid.
    #[error("it is corrupt: {0}")]
    Damaged(String),
}

impl Manifest {
    /// Creates the manifest for a backup of the store with this identity.
    #[must_use]
    pub fn new(
        kvstore: &str,
        identity: &str,
        revision: Revision,
        stamp: Timestamp,
        files: Vec<BackupFile>,
    ) -> Self {
        Self {
            kind: KIND.into(),
            format: FORMAT,
            kvstore: kvstore.into(),
            identity: identity.into(),
            revision: revision.0,
            stamp_micros: stamp.as_micros(),
            files,
        }
    }

    /// Returns the revision up to which the backup contains every write.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// Returns the store clock at the backup's revision.
    #[must_use]
    pub const fn stamp(&self) -> Timestamp {
        Timestamp::from_micros(self.stamp_micros)
    }

    /// Returns the total size of the data files in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// Serializes the manifest as JSON.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        // Serializing strings and numbers cannot fail.
        let mut text = serde_json::to_vec_pretty(self).unwrap_or_default();
        text.push(b'\n');
        text
    }

    /// Parses a manifest and checks that no file name can escape the data directory of the backup.
    ///
    /// # Errors
    /// Fails if the input is not a manifest, has a newer format, or is corrupt.
    pub fn parse(bytes: &[u8]) -> Result<Self, BackupFormatError> {
        check_version(bytes)?;

        let manifest: Self =
            serde_json::from_slice(bytes).map_err(|error| corrupt_manifest(&error.to_string()))?;
        manifest.check_contents().map_err(|reason| corrupt_manifest(&reason))?;
        Ok(manifest)
    }

    /// Checks the number of files, the identity and the file names.
    fn check_contents(&self) -> Result<(), String> {
        let files = self.files.len();
        if files > BACKUP_FILES_MAX {
            return Err(format!("it lists {files} files; the limit is {BACKUP_FILES_MAX}"));
        }
        if !is_plain(&self.identity) {
            return Err(format!("{:?} is not a valid store identity", self.identity));
        }

        let mut names = BTreeSet::new();
        for BackupFile { name, .. } in &self.files {
            if !is_plain(name) {
                return Err(format!("{name:?} is not a valid file name"));
            }
            let is_new = names.insert(name);
            if !is_new {
                return Err(format!("{name:?} is listed twice"));
            }
        }
        Ok(())
    }
}

impl BackupFile {
    /// Returns the path of the file within the backup.
    #[must_use]
    pub fn path(&self) -> String {
        format!("{FOLDER}/{}", self.name)
    }
}

/// The maximum length of a file name in bytes.
const NAME_BYTES_MAX: usize = 80;

/// Returns whether `name` is a safe file name. A safe name contains only ASCII letters, digits,
/// `.`, `-` and `_`, and does not start with a dot, so it cannot escape its directory. It is also
/// short enough to fit in a basic tar header together with the directory name.
#[must_use]
pub fn is_plain(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// The BLAKE3 checksum of a backup entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Checksum(blake3::Hash);

impl std::fmt::Debug for Checksum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0.to_hex())
    }
}

/// Computes a checksum incrementally.
#[derive(Default)]
pub struct ChecksumHasher(blake3::Hasher);

impl ChecksumHasher {
    /// Adds `bytes` to the input.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum of the input so far.
    #[must_use]
    pub fn finish(&self) -> Checksum {
        Checksum(self.0.finalize())
    }
}

/// The last entry of a backup. It contains the checksums of all earlier entries.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChecksumList(BTreeMap<String, Checksum>);

impl ChecksumList {
    /// Records the checksum of the entry at `path`.
    pub fn add(&mut self, path: impl Into<String>, sum: Checksum) {
        self.0.insert(path.into(), sum);
    }

    /// Returns the checksum of the entry at `path`.
    #[must_use]
    pub fn get(&self, path: &str) -> Option<Checksum> {
        self.0.get(path).copied()
    }

    /// Formats the checksums like the output of `b3sum`.
    #[must_use]
    pub fn to_text(&self) -> String {
        self.0.iter().map(|(path, sum)| format!("{}  {path}\n", sum.0.to_hex())).collect()
    }

    /// Parses a checksum file.
    ///
    /// # Errors
    /// Fails if a line does not consist of a checksum and a file name.
    pub fn parse(bytes: &[u8]) -> Result<Self, BackupFormatError> {
        let mut sums = Self::default();
        for (index, line) in bytes.split(|byte| *byte == b'\n').enumerate() {
            if line.is_empty() {
                continue;
            }

            let Some((sum, path)) = parse_checksum_line(line) else {
                let line_number = index + 1;
                return Err(BackupFormatError::Damaged(format!(
                    "line {line_number} of {SUMS} does not consist of a checksum and a file name"
                )));
            };
            sums.add(path, sum);
        }
        Ok(sums)
    }
}

/// Checks that the input is a manifest in a format that this version can read.
fn check_version(bytes: &[u8]) -> Result<(), BackupFormatError> {
    #[derive(Deserialize)]
    struct ManifestVersion {
        kind: String,
        format: u32,
    }

    let ManifestVersion { kind, format } = serde_json::from_slice(bytes).map_err(|error| {
        BackupFormatError::NotABackup(format!("cannot parse {MANIFEST} ({error})"))
    })?;

    if kind != KIND {
        let reason = format!("{MANIFEST} has the unexpected kind {kind:?}");
        return Err(BackupFormatError::NotABackup(reason));
    }
    if format > FORMAT {
        return Err(BackupFormatError::Newer { found: format });
    }
    Ok(())
}

fn corrupt_manifest(reason: &str) -> BackupFormatError {
    BackupFormatError::Damaged(format!("{MANIFEST}: {reason}"))
}

/// Splits a line of the checksum file into its checksum and its path.
fn parse_checksum_line(line: &[u8]) -> Option<(Checksum, &str)> {
    let (sum, path) = std::str::from_utf8(line).ok()?.split_once("  ")?;
    Some((Checksum(blake3::Hash::from_hex(sum).ok()?), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(names: &[&str]) -> Manifest {
        let files =
            names.iter().map(|name| BackupFile { name: (*name).into(), bytes: 3 }).collect();
        Manifest::new("0.1.0", "00ff", Revision(7), Timestamp::from_micros(8), files)
    }

    /// Manifests written by the first release must remain readable.
    #[test]
    fn reads_format_version_1() {
        let text = br#"{"kind": "kvstore-backup", "format": 1, "kvstore": "0.1.0", "identity": "00ff", "revision": 7,
            "stamp_micros": 8, "files": [{"name": "000012.sst", "bytes": 3}]}"#;
        let read = Manifest::parse(text).expect("a manifest");
        assert_eq!(read, Manifest { format: 1, ..manifest(&["000012.sst"]) });
        assert_eq!(Manifest::parse(&read.to_json()), Ok(read));
    }

    #[test]
    fn distinguishes_foreign_newer_and_corrupt_manifests() {
        let parse_error = |text: &str| Manifest::parse(text.as_bytes()).expect_err(text);
        for other in ["", "{}", "[]", r#"{"kind": "a backup", "format": 1}"#] {
            assert!(matches!(parse_error(other), BackupFormatError::NotABackup(_)), "{other}");
        }
        assert_eq!(
            parse_error(r#"{"kind": "kvstore-backup", "format": 99, "more": 1}"#),
            BackupFormatError::Newer { found: 99 }
        );
        assert!(matches!(
            parse_error(r#"{"kind": "kvstore-backup", "format": 1}"#),
            BackupFormatError::Damaged(_)
        ));
        for name in ["", "..", "../x", "/etc/passwd", "a/b", "a\\b", ".hidden", "a\u{0}"] {
            let text = String::from_utf8(manifest(&[name]).to_json()).expect("UTF-8");
            assert!(
                matches!(parse_error(&text), BackupFormatError::Damaged(_)),
                "{name:?} was accepted"
            );
        }
        let identity = r#"{"kind": "kvstore-backup", "format": 1, "kvstore": "1", "identity": "a\nid b", "revision": 7, "stamp_micros": 8, "files": []}"#;
        assert!(parse_error(identity).to_string().contains("identity"));
        let twice = String::from_utf8(manifest(&["a", "a"]).to_json()).expect("UTF-8");
        assert!(parse_error(&twice).to_string().contains("twice"));
    }

    #[test]
    fn checksums_round_trip_in_b3sum_format() {
        let mut hasher = ChecksumHasher::default();
        hasher.update(b"ab");
        hasher.update(b"c");
        let mut sums = ChecksumList::default();
        sums.add("db/000012.sst", hasher.finish());
        let text = sums.to_text();
        // The checksum of "abc" according to the BLAKE3 reference implementation.
        assert_eq!(
            text,
            "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85  db/000012.sst\n"
        );
        assert_eq!(ChecksumList::parse(text.as_bytes()), Ok(sums));
        assert!(
            ChecksumList::parse(b"6437  db/x\n").is_err()
                && ChecksumList::parse(b"\xff\n").is_err()
        );
    }
}
