//! Groups the entries of a source into batches and sends them in order. It runs on the thread that
//! reads the source.
//!
//! Batch boundaries depend only on the input, so an import that resumes from the end of a batch
//! produces the same subsequent batches.
//!
//! A source calls `push` for each line, and `end` is called once at the end. A "line" can also be
//! an array item or a CSV row. Ordinary entries collect in the *pending* batch until it is full. An
//! *append* line holds some elements of a collection, and is sent as a batch of its own.
//!
//! Every line advances the input offset, even if it is blank, expired or skipped. A batch can
//! therefore have no items, and only carry its range of the input and the updated totals.

use std::borrow::Cow;

use kvstore_client::EncodedItems;
use kvstore_types::Key;
use tokio::sync::mpsc::Sender;

use super::{
    append::AppendRequest,
    documents::convert_to_document,
    field_ttls::FieldTtls,
    key_prefix::KeyPrefix,
    losses::{DataLosses, KEY_REPEATED, KEY_REPLACED},
    pending_batch::PendingBatch,
    repeated_keys::{RepeatedKeys, hash},
    state::{ImportTotals, InputRange},
};

/// Stands in for the input bytes of a record that has none. It advances the offset, because a batch
/// is only sent if the offset has moved.
const PLACEHOLDER_BYTES: &[u8] = b"?";

/// A group of items that is sent in one request.
#[derive(Debug)]
pub(super) struct ImportBatch {
    pub(super) items: EncodedItems,
    /// The request for a line that appends to a collection. Such a line is a separate batch,
    /// which has no items.
    pub(super) append: Option<Box<AppendRequest>>,
    /// The unit of the input for messages: "line", "item" or "row".
    pub(super) unit: &'static str,
    /// The line number of each item.
    pub(super) lines: Vec<u64>,
    /// The hashes of the keys. Batches that share a key are never in flight at the same time.
    pub(super) keys: Vec<u64>,
    /// The range of the input that this batch covers.
    pub(super) range: InputRange,
    /// The running totals at the end of that range.
    pub(super) totals: ImportTotals,
    /// The number of bytes that had been read from the input file when the batch was completed.
    pub(super) bytes_read: u64,
}

impl ImportBatch {
    /// Returns the size of the items or elements as JSON.
    pub(super) fn bytes(&self) -> usize {
        match &self.append {
            Some(append) => append.arrays.iter().map(|array| array.get().len()).sum(),
            None => self.items.bytes(),
        }
    }
}

/// A message from the reader thread.
#[derive(Debug)]
pub(super) enum ReaderMessage {
    ImportBatch(Box<ImportBatch>),
    /// A line that cannot be stored.
    Invalid {
        location: String,
        reason: String,
    },
    /// A notice for the user.
    Note(String),
    /// The source was read completely, or reading failed.
    End(anyhow::Result<ImportTotals>),
}

/// How to handle an invalid line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInvalid {
    Stop,
    Skip,
    /// Continue, although the real import would stop. A dry run uses this to find all errors.
    Report,
}

/// The receiver of the batches was dropped, so the source should stop reading.
#[derive(Debug, thiserror::Error)]
#[error("the import was stopped")]
pub(super) struct ImportStopped;

/// Builds batches from the lines of a source.
pub(super) struct Batcher {
    sender: Sender<ReaderMessage>,
    unit: &'static str,
    /// The number of title and header rows before the first data row.
    rows_before: u64,
    /// The keys seen so far, if duplicate keys are to be reported.
    earlier_keys: Option<RepeatedKeys>,
    pub(super) prefix: KeyPrefix,
    on_invalid: OnInvalid,
    /// Whether the later item wins if a key occurs twice in a batch. Otherwise, the later item is
    /// invalid.
    last_duplicate_wins: bool,
    /// Whether string values that contain valid JSON are stored as JSON documents.
    detects_documents: bool,
    pending: PendingBatch,
    /// The key of the last line that appended to a collection.
    collection: Option<Key>,
    /// Whether that collection is a hash whose fields have all expired so far.
    has_only_expired_fields: bool,
    previous_line: PreviousLine,
    /// The input offset at which the pending batch starts. `offset` is the end of the last line.
    batch_start: u64,
    offset: u64,
    pub(super) totals: ImportTotals,
    losses: DataLosses,
    /// Returns the number of bytes read from the input file.
    bytes_read: Box<dyn Fn() -> u64 + Send>,
}

/// The kind of the last line that was not blank. An invalid line must not be skipped if it is part
/// of a collection, and only the neighboring lines can show whether that is the case.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PreviousLine {
    Append,
    Skipped,
    Other,
}

/// One line or item from a source.
pub(super) struct SourceRecord<'a> {
    /// The original bytes, including the line break.
    pub(super) raw: &'a [u8],
    /// The result of parsing the line.
    pub(super) parsed: ParsedLine<'a>,
    /// Describes any data of the item that the import cannot preserve.
    pub(super) data_loss: Option<&'static str>,
}

impl<'a> SourceRecord<'a> {
    /// Creates a record for a source that is not line-based. Such a source cannot be resumed, so
    /// the original bytes are not needed. `raw` is set to the encoded item, or to a placeholder if
    /// there is no item.
    pub(super) fn from_entry(parsed: ParsedLine<'a>, data_loss: Option<&'static str>) -> Self {
        let raw: &[u8] = match &parsed {
            ParsedLine::Item { json, .. } => json,
            _ => PLACEHOLDER_BYTES,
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
    Append(Box<AppendRequest>),
    /// An invalid line that appends to a collection. The import always stops here.
    InvalidAppend(String),
    Blank,
    /// The line is invalid but can be fixed. The import stops here unless `--skip-invalid` is set.
    Invalid(String),
    /// The entry has a type that kvstore does not support. It is always skipped, but it affects the
    /// exit code.
    Unsupported(String),
}

impl Batcher {
    pub(super) fn new(
        sender: Sender<ReaderMessage>,
        on_invalid: OnInvalid,
        last_duplicate_wins: bool,
        bytes_read: Box<dyn Fn() -> u64 + Send>,
    ) -> Self {
        Self {
            sender,
            unit: "line",
            rows_before: 0,
            earlier_keys: None,
            prefix: KeyPrefix::default(),
            on_invalid,
            last_duplicate_wins,
            detects_documents: false,
            pending: PendingBatch::new(),
            collection: None,
            has_only_expired_fields: false,
            previous_line: PreviousLine::Other,
            batch_start: 0,
            offset: 0,
            totals: ImportTotals::default(),
            losses: DataLosses::default(),
            bytes_read,
        }
    }

    /// Resumes from a previously saved offset.
    pub(super) fn resume(&mut self, offset: u64, totals: ImportTotals) {
        self.batch_start = offset;
        self.offset = offset;
        self.totals = totals;
    }

    /// Stores string values that contain valid JSON as JSON documents.
    pub(super) const fn detect_documents(&mut self) {
        self.detects_documents = true;
    }

    /// Makes messages refer to items instead of lines.
    pub(super) const fn count_as_items(&mut self) {
        self.unit = "item";
    }

    /// Makes messages refer to rows, numbered as in a spreadsheet.
    pub(super) const fn count_as_rows(&mut self, rows_before: u64) {
        self.unit = "row";
        self.rows_before = rows_before;
    }

    /// Enables reporting of duplicate keys, which can indicate that the wrong key column was
    /// chosen.
    pub(super) fn report_repeated_keys(&mut self) {
        self.earlier_keys = Some(RepeatedKeys::default());
    }

    pub(super) const fn unit(&self) -> &'static str {
        self.unit
    }

    /// Returns whether reading starts in the middle of the input.
    pub(super) const fn is_resumed(&self) -> bool {
        self.offset > 0
    }

    /// Reports that the given number of entries is missing from the input itself.
    pub(super) fn report_missing(&mut self, entries: u64, reason: String) -> anyhow::Result<()> {
        self.totals.skipped += entries;
        // Advance the offset, so that a batch with the updated totals is emitted.
        self.advance(PLACEHOLDER_BYTES);
        self.send(ReaderMessage::Invalid { location: "the input".into(), reason })
    }

    /// Records an additional warning for the next entry.
    pub(super) fn report_data_loss(&mut self, kind: &'static str, key: &Key) {
        let mut key = key.clone();
        let mut redis_name = None;
        if self.prefix.prepend(&mut key, &mut redis_name).is_ok() {
            self.losses.add(kind, &key);
        }
    }

    /// Sends a notice to the user.
    pub(super) fn note(&self, text: String) -> anyhow::Result<()> {
        self.send(ReaderMessage::Note(text))
    }

    pub(super) fn stops_on_invalid(&self) -> bool {
        self.on_invalid == OnInvalid::Stop
    }

    /// Returns whether `--skip-invalid` is set.
    pub(super) fn skips_invalid(&self) -> bool {
        self.on_invalid == OnInvalid::Skip
    }

    /// Adds input bytes to the hash of the pending batch and advances the offset, without adding an
    /// item. This is used, for example, for a line that is too long to buffer.
    pub(super) fn advance(&mut self, raw: &[u8]) {
        self.pending.hasher.update(raw);
        self.offset += raw.len() as u64;
    }

    /// Returns the number of the next line.
    pub(super) const fn next_line(&self) -> u64 {
        self.rows_before + self.totals.lines + 1
    }

    /// Adds the next line to the pending batch.
    pub(super) fn push(&mut self, record: SourceRecord<'_>) -> anyhow::Result<()> {
        let mut parsed = record.parsed;
        let item_json = self.apply_prefix(&mut parsed);
        self.reject_duplicate(&mut parsed);

        if let ParsedLine::Item { key, .. } | ParsedLine::Expired { key } = &parsed {
            if self.pending.is_full(key, record.raw.len()) {
                self.flush()?;
            }
            self.pending.bytes += record.raw.len();
        }
        self.check_collection_has_no_gap(&parsed)?;

        let line = self.next_line();
        match parsed {
            ParsedLine::Invalid(reason) if self.stops_on_invalid() => {
                // Store everything before the invalid line, so that the import can resume from it.
                self.flush()?;
                anyhow::bail!(
                    "{} {line}: {reason}; fix it, or skip invalid entries with --skip-invalid",
                    self.unit
                );
            }
            ParsedLine::Invalid(reason)
            | ParsedLine::InvalidAppend(reason)
            | ParsedLine::Unsupported(reason) => {
                self.totals.skipped += 1;
                self.send(ReaderMessage::Invalid {
                    location: format!("{} {line}", self.unit),
                    reason,
                })?;
            }
            ParsedLine::Expired { key } => {
                self.totals.expired += 1;
                self.check_repetition(&key, KEY_REPEATED);
                let item_index = None;
                self.pending.record_key(key, item_index);
            }
            ParsedLine::Blank => {}
            ParsedLine::Append(request) => return self.push_append(request, record.raw),
            ParsedLine::Item { key, .. } => self.push_item(key, &item_json, record.data_loss),
        }

        self.totals.lines += 1;
        self.advance(record.raw);
        Ok(())
    }

    /// Prepends the prefix to the key of a line, and marks the line as invalid if that fails.
    /// Returns the JSON with the new key for an item, and nothing for any other line.
    fn apply_prefix<'a>(&self, parsed: &mut ParsedLine<'a>) -> Cow<'a, [u8]> {
        match parsed {
            ParsedLine::Item { key, json } => match self.prefix.rename(json, key) {
                Ok(renamed) => return renamed,
                Err(reason) => *parsed = ParsedLine::Invalid(reason),
            },
            // An expired entry is not stored, so its key may be too long.
            ParsedLine::Expired { key } => {
                if let Err(reason) = self.prefix.prepend_or_shorten(key, &mut None) {
                    *parsed = ParsedLine::Invalid(reason);
                }
            }
            ParsedLine::Append(request) => {
                let redis_name = &mut request.options.redis_name;
                if let Err(reason) = self.prefix.prepend(&mut request.key, redis_name) {
                    *parsed = ParsedLine::InvalidAppend(reason);
                }
            }
            _ => {}
        }

        Cow::default()
    }

    /// Marks an item as invalid if the pending batch has its key and it may not replace that entry.
    fn reject_duplicate(&self, parsed: &mut ParsedLine<'_>) {
        if let ParsedLine::Item { key, .. } = parsed
            && !self.last_duplicate_wins
            && self.pending.keys.contains_key(key)
        {
            *parsed = ParsedLine::Invalid(format!(
                "the key {key:?} occurs twice, but each entry can only be restored once"
            ));
        }
    }

    fn push_item(&mut self, key: Key, json: &[u8], data_loss: Option<&'static str>) {
        if let Some(kind) = data_loss {
            self.losses.add(kind, &key);
        }
        let warning = if self.last_duplicate_wins { KEY_REPLACED } else { KEY_REPEATED };
        self.check_repetition(&key, warning);

        let document = if self.detects_documents { convert_to_document(json) } else { None };
        let item_index = self.pending.items.len();
        self.pending.record_key(key, Some(item_index));
        self.pending.items.push(document.as_deref().unwrap_or(json));
        self.pending.lines.push(self.next_line());
        self.totals.entries += 1;
    }

    /// Records a key, and adds `warning` if the key has occurred before.
    fn check_repetition(&mut self, key: &Key, warning: &'static str) {
        let Some(earlier_keys) = &mut self.earlier_keys else { return };
        if earlier_keys.is_repeated(key) {
            self.losses.add(warning, key);
        }
    }

    /// Stops the import if an invalid line may belong to a collection. Skipping such a line could
    /// leave a gap in the collection. If the collection's first line were skipped, the remaining
    /// lines would extend the key's old value instead of replacing it.
    fn check_collection_has_no_gap(&mut self, parsed: &ParsedLine<'_>) -> anyhow::Result<()> {
        match parsed {
            ParsedLine::Blank => {}
            ParsedLine::InvalidAppend(reason) => {
                self.flush()?;
                return Err(self.gap_error(reason));
            }
            ParsedLine::Invalid(reason) => {
                if self.previous_line == PreviousLine::Append {
                    self.flush()?;
                    return Err(self.gap_error(reason));
                }
                self.previous_line = PreviousLine::Skipped;
            }
            ParsedLine::Append(request) => {
                if self.previous_line == PreviousLine::Skipped && !request.options.replace {
                    // Do not flush, so that a resumed import reads the invalid line again.
                    return Err(self.gap_error("it continues a collection after an invalid line"));
                }
                self.previous_line = PreviousLine::Append;
            }
            _ => self.previous_line = PreviousLine::Other,
        }
        Ok(())
    }

    fn gap_error(&self, reason: &str) -> anyhow::Error {
        anyhow::anyhow!(
            "{} {}: {reason}; fix the input, because the lines of a collection cannot be skipped",
            self.unit,
            self.next_line()
        )
    }

    /// Sends a line that appends to a collection as a separate batch. Batches with the same key
    /// are sent one at a time, so the lines of a collection are applied in order.
    fn push_append(&mut self, request: Box<AppendRequest>, raw: &[u8]) -> anyhow::Result<()> {
        // A collection counts as one entry, even if the import is resumed in the middle of it.
        let previous_key = self.collection.replace(request.key.clone());
        let is_first_line = match previous_key {
            Some(previous_key) => previous_key != request.key,
            // No append precedes this line in this run, or its collection has been ended. The line
            // then starts a collection if it replaces the key or if no batch has been sent at all.
            // Otherwise, a resumed import is continuing a collection that was already counted.
            None => request.options.replace || self.batch_start == 0,
        };
        if is_first_line && request.options.replace {
            let warning = if request.has_expired { KEY_REPEATED } else { KEY_REPLACED };
            self.check_repetition(&request.key, warning);
        }
        self.flush()?;

        self.count_collection(&request, is_first_line);
        if !request.has_expired {
            let item_index = None;
            self.pending.record_key(request.key.clone(), item_index);
            self.pending.lines.push(self.next_line());
            self.pending.append = Some(request);
        }

        self.totals.lines += 1;
        self.advance(raw);
        self.flush()
    }

    /// Counts a collection as stored or expired. A hash has expired if all its lines have.
    fn count_collection(&mut self, request: &AppendRequest, is_first_line: bool) {
        let fields_have_expired = request.field_ttls == FieldTtls::AllExpired;
        let line_has_expired = request.has_expired || fields_have_expired;

        if is_first_line {
            self.has_only_expired_fields = fields_have_expired;
            if line_has_expired {
                self.totals.expired += 1;
            } else {
                self.totals.entries += 1;
            }
        } else if self.has_only_expired_fields && !line_has_expired {
            // The hash was counted as expired, but this line has a field that is still live.
            self.has_only_expired_fields = false;
            self.totals.expired -= 1;
            self.totals.entries += 1;
        }
    }

    /// Marks the current collection as complete, so that an invalid item after it can be skipped.
    pub(super) fn end_collection(&mut self) {
        self.collection = None;
        self.previous_line = PreviousLine::Other;
    }

    /// Sends the pending batch, if there is one.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        if self.offset == self.batch_start {
            return Ok(());
        }

        let mut pending = std::mem::replace(&mut self.pending, PendingBatch::new());
        pending.remove_superseded();
        let PendingBatch { items, append, lines, keys, hasher, .. } = pending;

        let hashes = keys.keys().map(hash).collect();
        let range = InputRange {
            from: self.batch_start,
            to: self.offset,
            blake3: hasher.finalize().to_hex().to_string(),
        };
        self.batch_start = self.offset;

        self.send(ReaderMessage::ImportBatch(Box::new(ImportBatch {
            items,
            append,
            unit: self.unit,
            lines,
            keys: hashes,
            range,
            totals: self.totals,
            bytes_read: (self.bytes_read)(),
        })))
    }

    /// Flushes the last batch and reports the result of reading the source.
    pub(super) fn end(mut self, result: anyhow::Result<()>) {
        let result = result.and_then(|()| self.flush()).map(|()| self.totals);
        let unchecked = self.earlier_keys.as_ref().and_then(RepeatedKeys::warning);

        // Ignore send errors, because the receiver is gone if the import was stopped.
        for warning in self.losses.warnings().chain(unchecked) {
            if self.note(warning).is_err() {
                break;
            }
        }
        let _ = self.send(ReaderMessage::End(result));
    }

    fn send(&self, message: ReaderMessage) -> anyhow::Result<()> {
        self.sender.blocking_send(message).map_err(|_| ImportStopped.into())
    }
}
