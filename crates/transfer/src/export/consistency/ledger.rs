//! Records the revision and the fingerprint of each exported key.
//!
//! The records are kept in a file, so that memory use does not depend on their number and a resumed
//! export still has them. The file consists of blocks of records, each of which starts with its
//! length as a big-endian `u32`. The records of the listing are in key order.

use std::{
    io::{Read, Seek, SeekFrom, Write},
    path::Path,
};

use anyhow::{Context, bail, ensure};
use kvstore_types::{
    Key, Revision, WireEntry,
    encoding::{Reader as _, Writer as _},
};
use serde_json::value::RawValue;

use super::{
    fingerprint::Fingerprint,
    listed_entry::{ListedEntry, ListedFields},
};
use crate::{export::deferred_keys::open_private_file, limits::EXPORT_LEDGER_MEMORY_BYTES_MAX};

const UNWRITABLE: &str = "cannot save the revisions of the exported keys next to the output file, \
    or in TMPDIR if there is none; free up disk space there, or pass --allow-changes";
const UNREADABLE: &str = "cannot read the revisions of the exported keys; start over with --force";

/// The state in which the export has written one key.
pub(in crate::export) struct LedgerRecord {
    pub(super) key: Key,
    pub(super) source: RecordSource,
    /// This is `None` if the output lacks the key.
    pub(super) revision: Option<Revision>,
    pub(super) form: FingerprintForm,
    pub(super) fingerprint: Fingerprint,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordSource {
    Listing = 0,
    /// The key was listed but [deferred](crate::export), so its content is in a later record.
    Deferral = 1,
    /// That later record.
    CollectionPass = 2,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FingerprintForm {
    /// The whole value is one part.
    Value = 0,
    /// Each field of a hash is a part.
    Fields = 1,
}

impl LedgerRecord {
    pub(in crate::export) fn of_listed(
        entry: &WireEntry<'_>,
        is_deferred: bool,
    ) -> anyhow::Result<Self> {
        let entry = ListedEntry::parse(entry)?;
        let mut record =
            Self { revision: Some(entry.revision), ..Self::of_missing(entry.key.clone()) };

        if is_deferred {
            record.source = RecordSource::Deferral;
        } else if let Some(ListedFields::Inline(fields)) = entry.hash_fields()? {
            record.add_fields(&fields, entry.expires_at.as_deref())?;
        } else {
            record.fingerprint = entry.value_fingerprint()?;
        }
        Ok(record)
    }

    /// Returns the record of a deferred key that has not been read yet, or has disappeared.
    pub(in crate::export) fn of_deferred(key: Key) -> Self {
        Self { source: RecordSource::CollectionPass, ..Self::of_missing(key) }
    }

    /// Returns the record that stands for a key that the listing has not found.
    pub(super) fn of_missing(key: Key) -> Self {
        Self {
            key,
            source: RecordSource::Listing,
            revision: None,
            form: FingerprintForm::Value,
            fingerprint: Fingerprint::default(),
        }
    }

    /// Records that a deferred key is read from this revision on.
    pub(in crate::export) fn set_revision(
        &mut self,
        revision: Revision,
        expires_at: Option<&str>,
    ) -> anyhow::Result<()> {
        self.revision = Some(revision);
        self.fingerprint = Fingerprint::of_revision(revision, expires_at)?;
        Ok(())
    }

    /// Adds elements of a hash, whose fields then replace its revision in the fingerprint.
    pub(in crate::export) fn add_fields(
        &mut self,
        elements: &[Box<RawValue>],
        expires_at: Option<&str>,
    ) -> anyhow::Result<()> {
        if self.form == FingerprintForm::Value {
            self.form = FingerprintForm::Fields;
            self.fingerprint = Fingerprint::default();
        }
        self.fingerprint.add_elements(elements, expires_at)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(self.key.as_bytes());
        out.push(self.source as u8);
        out.put_varint(self.revision.map_or(0, |revision| revision.0));
        out.push(self.form as u8);
        self.fingerprint.encode(out);
    }

    fn decode(bytes: &mut &[u8]) -> anyhow::Result<Self> {
        let key = Key::from_bytes(bytes.take_bytes()?)?;
        let source = match bytes.take_u8()? {
            0 => RecordSource::Listing,
            1 => RecordSource::Deferral,
            2 => RecordSource::CollectionPass,
            other => bail!("a record has the unknown source {other}"),
        };
        let revision = match bytes.take_varint()? {
            0 => None,
            number => Some(Revision(number)),
        };
        let form = match bytes.take_u8()? {
            0 => FingerprintForm::Value,
            1 => FingerprintForm::Fields,
            other => bail!("a record has the unknown form {other}"),
        };
        Ok(Self { key, source, revision, form, fingerprint: Fingerprint::decode(bytes)? })
    }
}

trait LedgerFile: Read + Write + Seek + Send {}

impl<T: Read + Write + Seek + Send> LedgerFile for T {}

pub(in crate::export) struct Ledger {
    file: Box<dyn LedgerFile>,
    /// The offset after the last block. An interrupted export may have left more bytes.
    end: u64,
    /// The records that are not in the file yet.
    pending: Vec<u8>,
}

impl Ledger {
    /// Opens the ledger at `path`, whose blocks end at `end`. An export that cannot be resumed has no
    /// path, and uses a temporary file unless its ledger is small.
    pub(in crate::export) fn open(path: Option<&Path>, end: u64) -> anyhow::Result<Self> {
        let mut file: Box<dyn LedgerFile> = match path {
            Some(path) => Box::new(open_private_file(path).context(UNWRITABLE)?),
            None => Box::new(tempfile::spooled_tempfile(EXPORT_LEDGER_MEMORY_BYTES_MAX)),
        };
        ensure!(file.seek(SeekFrom::End(0)).context(UNREADABLE)? >= end, UNREADABLE);
        file.seek(SeekFrom::Start(end)).context(UNREADABLE)?;
        Ok(Self { file, end, pending: Vec::new() })
    }

    pub(in crate::export) fn add(&mut self, record: &LedgerRecord) {
        record.encode(&mut self.pending);
    }

    /// Writes the added records as one block, and returns the offset after it.
    pub(in crate::export) fn write_block(&mut self) -> anyhow::Result<u64> {
        let records = std::mem::take(&mut self.pending);
        let block = [&u32::try_from(records.len())?.to_be_bytes(), records.as_slice()].concat();
        self.file.write_all(&block).context(UNWRITABLE)?;
        self.end += block.len() as u64;
        Ok(self.end)
    }

    /// Returns the records of the block at `offset`, and advances `offset` to the next block. Returns
    /// `None` after the last block. Nothing may be written afterward.
    pub(super) fn read_block(
        &mut self,
        offset: &mut u64,
    ) -> anyhow::Result<Option<Vec<LedgerRecord>>> {
        if *offset >= self.end {
            return Ok(None);
        }
        self.decode_block(offset).map(Some).context(UNREADABLE)
    }

    fn decode_block(&mut self, offset: &mut u64) -> anyhow::Result<Vec<LedgerRecord>> {
        let mut length = [0; 4];
        self.file.seek(SeekFrom::Start(*offset))?;
        self.file.read_exact(&mut length)?;

        let block_bytes = u32::from_be_bytes(length);
        *offset += length.len() as u64 + u64::from(block_bytes);
        ensure!(*offset <= self.end, "a block is too long");
        let mut block = vec![0; block_bytes as usize];
        self.file.read_exact(&mut block)?;

        let mut rest = block.as_slice();
        let mut records = Vec::new();
        while !rest.is_empty() {
            records.push(LedgerRecord::decode(&mut rest)?);
        }
        Ok(records)
    }
}
