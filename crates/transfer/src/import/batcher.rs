//! `Batcher`: makes batches of what a source gives, on the source's own thread, and hands them over in order.
//!
//! Where a batch ends depends on nothing but the input: when an import is repeated from the end of a batch, the same batches follow.

use foldhash::{HashMap, HashMapExt, HashSet};
use kvstore_client::EncodedItems;
use kvstore_types::Key;
use tokio::sync::mpsc::Sender;

use super::{
    documents::convert_to_document,
    losses::DataLosses,
    state::{ImportTotals, InputRange},
};
use crate::limits::{IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX, IMPORT_KEYS_COMPARED_MAX};

/// Items that are sent together.
#[derive(Debug)]
pub(super) struct ImportBatch {
    pub(super) items: EncodedItems,
    /// What the input consists of: lines, or items of another format.
    pub(super) unit: &'static str,
    /// The line of each item.
    pub(super) lines: Vec<u64>,
    /// Hashes of the keys: batches that share one are not under way together.
    pub(super) keys: Vec<u64>,
    /// The part of the input that it was made from.
    pub(super) range: InputRange,
    /// At the end of that part.
    pub(super) totals: ImportTotals,
    /// Bytes of the input file that had been read by then.
    pub(super) read: u64,
}

/// From a source's thread.
#[derive(Debug)]
pub(super) enum ReaderMessage {
    ImportBatch(Box<ImportBatch>),
    /// A line that can't be stored.
    Invalid {
        location: String,
        reason: String,
    },
    /// Something that the user should know.
    Note(String),
    /// The source is at its end, or can't go on.
    End(anyhow::Result<ImportTotals>),
}

/// What to do with a line that is wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInvalid {
    Stop,
    Skip,
}

/// Whoever takes the batches has gone: the source should end.
#[derive(Debug, thiserror::Error)]
#[error("the import was ended")]
pub(super) struct ImportStopped;

/// Makes batches.
pub(super) struct Batcher {
    sender: Sender<ReaderMessage>,
    unit: &'static str,
    /// Rows before the first one that is taken: titles and the header.
    rows_before: u64,
    /// Hashes of the keys so far, where a key that comes again is reported.
    earlier_keys: Option<HashSet<u64>>,
    on_invalid: OnInvalid,
    /// Of two items with one key in a batch: the later one wins, or is a fault.
    duplicates_win: bool,
    /// Text that is JSON is stored as JSON.
    detects_documents: bool,
    pending: PendingBatch,
    /// Where the batch that is being made begins, and where the last line ended.
    batch_start: u64,
    offset: u64,
    totals: ImportTotals,
    losses: DataLosses,
    /// How much of the input file was read.
    read: Box<dyn Fn() -> u64 + Send>,
}

struct PendingBatch {
    items: EncodedItems,
    lines: Vec<u64>,
    /// The position of each key's item; none where the key's last line had expired. Such lines fill a batch as if they were still
    /// alive: when an import goes on later, its batches begin where they did.
    keys: HashMap<Key, Option<usize>>,
    superseded: Vec<usize>,
    /// Bytes of the lines that these keys come from.
    bytes: usize,
    hasher: blake3::Hasher,
}

impl PendingBatch {
    fn new() -> Self {
        let keys = HashMap::with_capacity(IMPORT_BATCH_ITEMS_MAX);
        Self {
            items: EncodedItems::default(),
            lines: Vec::new(),
            keys,
            superseded: Vec::new(),
            bytes: 0,
            hasher: blake3::Hasher::new(),
        }
    }

    /// Whether a line of so many bytes belongs into the next batch.
    fn is_full(&self, key: &Key, bytes: usize) -> bool {
        let is_new_key = !self.keys.contains_key(key);
        (is_new_key && self.keys.len() >= IMPORT_BATCH_ITEMS_MAX)
            || (!self.keys.is_empty() && self.bytes + bytes > IMPORT_BATCH_BYTES_MAX)
    }

    /// Takes note of a key's last line: what came before it in the batch has no effect.
    fn record_key(&mut self, key: Key, at: Option<usize>) {
        self.superseded.extend(self.keys.insert(key, at).flatten());
    }
}

/// A line as a source gives it.
pub(super) struct SourceRecord<'a> {
    /// Its bytes in the input, line break included.
    pub(super) raw: &'a [u8],
    /// What it comes to.
    pub(super) parsed: ParsedLine<'a>,
    /// What an item had that is not kept.
    pub(super) data_loss: Option<&'static str>,
}

impl<'a> SourceRecord<'a> {
    /// An entry of a source that is not read as text: how many bytes it had there does not matter.
    pub(super) fn entry(parsed: ParsedLine<'a>, data_loss: Option<&'static str>) -> Self {
        let raw: &[u8] = match &parsed {
            ParsedLine::Item { json, .. } => json,
            _ => b"?",
        };
        Self { raw, parsed, data_loss }
    }
}

pub(super) enum ParsedLine<'a> {
    Item {
        key: Key,
        json: &'a [u8],
    },
    Expired {
        key: Key,
    },
    Blank,
    /// It can't be stored, and can be mended: the import stops there, unless such are passed over.
    Invalid(String),
    /// It is of a kind that this store does not have: it is passed over in any case, and decides how the import ends.
    Unsupported(String),
}

impl Batcher {
    pub(super) fn new(
        sender: Sender<ReaderMessage>,
        on_invalid: OnInvalid,
        duplicates_win: bool,
        read: Box<dyn Fn() -> u64 + Send>,
    ) -> Self {
        Self {
            sender,
            unit: "line",
            rows_before: 0,
            earlier_keys: None,
            on_invalid,
            duplicates_win,
            detects_documents: false,
            pending: PendingBatch::new(),
            batch_start: 0,
            offset: 0,
            totals: ImportTotals::default(),
            losses: DataLosses::default(),
            read,
        }
    }

    /// Goes on from a place that was reached before.
    pub(super) fn resume(&mut self, offset: u64, totals: ImportTotals) {
        (self.batch_start, self.offset, self.totals) = (offset, offset, totals);
    }

    /// Text that is JSON is to be stored as JSON.
    pub(super) const fn detect_documents(&mut self) {
        self.detects_documents = true;
    }

    /// The input consists of items, not of lines.
    pub(super) const fn count_as_items(&mut self) {
        self.unit = "item";
    }

    /// The input consists of rows, which are numbered as a spreadsheet shows them.
    pub(super) const fn count_as_rows(&mut self, rows_before: u64) {
        (self.unit, self.rows_before) = ("row", rows_before);
    }

    /// A key that comes again is reported: the column of the key may be the wrong one.
    pub(super) fn report_repeated_keys(&mut self) {
        self.earlier_keys = Some(HashSet::default());
    }

    pub(super) const fn unit(&self) -> &'static str {
        self.unit
    }

    /// Whether it goes on within the input.
    pub(super) const fn is_resumed(&self) -> bool {
        self.offset > 0
    }

    /// So many entries are missing in the input itself.
    pub(super) fn report_missing(&mut self, entries: u64, reason: String) -> anyhow::Result<()> {
        self.totals.skipped += entries;
        // So that a batch tells of it.
        self.advance(b"?");
        self.send(ReaderMessage::Invalid { location: "the input".into(), reason })
    }

    /// An entry that is taken next is reported for this reason too.
    pub(super) fn report(&mut self, kind: &'static str, key: &Key) {
        self.losses.add(kind, key);
    }

    /// Tells the user something.
    pub(super) fn note(&self, text: String) -> anyhow::Result<()> {
        self.send(ReaderMessage::Note(text))
    }

    pub(super) fn stops_on_invalid(&self) -> bool {
        self.on_invalid == OnInvalid::Stop
    }

    /// Takes note of bytes of a line that is too long to be held.
    pub(super) fn advance(&mut self, raw: &[u8]) {
        self.pending.hasher.update(raw);
        self.offset += raw.len() as u64;
    }

    /// The number of the next line.
    pub(super) const fn next_line(&self) -> u64 {
        self.rows_before + self.totals.lines + 1
    }

    /// Takes the next line.
    pub(super) fn push(&mut self, record: SourceRecord<'_>) -> anyhow::Result<()> {
        let mut parsed = record.parsed;
        if let ParsedLine::Item { key, .. } = &parsed
            && !self.duplicates_win
            && self.pending.keys.contains_key(key)
        {
            parsed = ParsedLine::Invalid(format!(
                "the key {key:?} occurs twice; an entry can be restored once"
            ));
        }
        if let ParsedLine::Item { key, .. } | ParsedLine::Expired { key } = &parsed {
            if self.pending.is_full(key, record.raw.len()) {
                self.flush()?;
            }
            self.pending.bytes += record.raw.len();
        }
        let line = self.next_line();
        match parsed {
            ParsedLine::Invalid(reason) if self.stops_on_invalid() => {
                // All before the bad line is stored, so that the rest can be imported from there.
                self.flush()?;
                anyhow::bail!(
                    "{} {line}: {reason}; mend it, or pass over what can't be stored with --skip-invalid",
                    self.unit
                );
            }
            ParsedLine::Invalid(reason) | ParsedLine::Unsupported(reason) => {
                self.totals.skipped += 1;
                self.send(ReaderMessage::Invalid {
                    location: format!("{} {line}", self.unit),
                    reason,
                })?;
            }
            ParsedLine::Expired { key } => {
                self.totals.expired += 1;
                self.pending.record_key(key, None);
            }
            ParsedLine::Blank => {}
            ParsedLine::Item { key, json } => {
                if let Some(kind) = record.data_loss {
                    self.losses.add(kind, &key);
                }
                if let Some(keys) = &mut self.earlier_keys
                    && if keys.len() < IMPORT_KEYS_COMPARED_MAX {
                        !keys.insert(hash(&key))
                    } else {
                        keys.contains(&hash(&key))
                    }
                {
                    self.losses.add("replaced an earlier row with the same key", &key);
                }
                let at = self.pending.items.len();
                self.pending.record_key(key, Some(at));
                let document =
                    if self.detects_documents { convert_to_document(json) } else { None };
                self.pending.items.push(document.as_deref().unwrap_or(json));
                self.pending.lines.push(line);
                self.totals.entries += 1;
            }
        }
        self.totals.lines += 1;
        self.advance(record.raw);
        Ok(())
    }

    /// Hands over what there is.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        if self.offset == self.batch_start {
            return Ok(());
        }
        let PendingBatch { mut items, mut lines, keys, mut superseded, hasher, .. } =
            std::mem::replace(&mut self.pending, PendingBatch::new());
        if !superseded.is_empty() {
            superseded.sort_unstable();
            let is_kept = |at: usize| superseded.binary_search(&at).is_err();
            items = items.filter(is_kept);
            let mut at = 0;
            lines.retain(|_| {
                at += 1;
                is_kept(at - 1)
            });
        }
        let hashes = keys.keys().map(hash).collect();
        let range = InputRange {
            from: self.batch_start,
            to: self.offset,
            blake3: hasher.finalize().to_hex().to_string(),
        };
        self.batch_start = self.offset;
        self.send(ReaderMessage::ImportBatch(Box::new(ImportBatch {
            items,
            unit: self.unit,
            lines,
            keys: hashes,
            range,
            totals: self.totals,
            read: (self.read)(),
        })))
    }

    /// Says how the source ended.
    pub(super) fn end(mut self, result: anyhow::Result<()>) {
        let result = result.and_then(|()| self.flush()).map(|()| self.totals);
        // Nobody is left to be told once the import was ended.
        let _ = self.losses.warnings().try_for_each(|sentence| self.note(sentence));
        let _ = self.send(ReaderMessage::End(result));
    }

    fn send(&self, message: ReaderMessage) -> anyhow::Result<()> {
        self.sender.blocking_send(message).map_err(|_| ImportStopped.into())
    }
}

fn hash(key: &Key) -> u64 {
    use std::hash::BuildHasher;
    foldhash::fast::FixedState::with_seed(0).hash_one(key.as_bytes())
}
