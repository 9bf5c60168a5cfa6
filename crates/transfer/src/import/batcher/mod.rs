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

mod collection_counter;
mod documents;
mod gap_detector;
pub(super) mod key_prefix;
pub(super) mod losses;
mod pending_batch;
mod repeated_keys;
pub(super) mod settings;

use anyhow::Context;
use kvstore_storage::CacheSettings;
use kvstore_types::Key;

use self::{
    collection_counter::CollectionCounter,
    documents::convert_to_document,
    gap_detector::{CollectionGap, GapDetector},
    key_prefix::KeyPrefix,
    losses::{DataLosses, SAME_ROW},
    pending_batch::PendingBatch,
    repeated_keys::{Contents, RepeatedKeys, Repetition, hash},
    settings::BatcherSettings,
};
use super::{
    batch::{ImportBatch, OnInvalid, ReaderMessage},
    loss::{DataLoss, Loss},
    reader_queue::ReaderQueue,
    record::{
        PLACEHOLDER_BYTES, ParsedLine, SourceRecord,
        append::AppendRequest,
        display::{describe_library, on_one_line},
    },
    state::{ImportTotals, InputRange},
};

/// Builds batches from the lines of a source.
pub(super) struct Batcher {
    sender: ReaderQueue,
    settings: BatcherSettings,
    /// What messages call a line: "line", "item" or "row".
    unit: &'static str,
    /// The number of title and header rows, which are numbered but never pushed.
    unpushed_rows: u64,
    /// The keys seen so far, if duplicate keys are to be reported.
    earlier_keys: Option<RepeatedKeys>,
    pending: PendingBatch,
    collections: CollectionCounter,
    gaps: GapDetector,
    /// The input offset at which the pending batch starts.
    batch_start: u64,
    /// The input offset at which the last line ends.
    offset: u64,
    pub(super) totals: ImportTotals,
    losses: DataLosses,
    /// Returns the number of bytes read from the input file.
    bytes_read: Box<dyn Fn() -> u64 + Send>,
}

impl Batcher {
    pub(super) fn new(
        sender: ReaderQueue,
        settings: BatcherSettings,
        bytes_read: Box<dyn Fn() -> u64 + Send>,
    ) -> Self {
        Self {
            sender,
            unit: "line",
            unpushed_rows: 0,
            earlier_keys: settings.reports_repeated_keys.then(RepeatedKeys::default),
            settings,
            pending: PendingBatch::new(),
            collections: CollectionCounter::default(),
            gaps: GapDetector::default(),
            batch_start: 0,
            offset: 0,
            totals: ImportTotals::default(),
            losses: DataLosses::default(),
            bytes_read,
        }
    }

    /// Adds the next line to the pending batch.
    pub(super) fn push(&mut self, record: SourceRecord<'_>) -> anyhow::Result<()> {
        let mut renamed_json = Vec::new();
        let parsed = self.settings.prefix.apply(record.parsed, &mut renamed_json);
        let repetition = self.check_repetition(&parsed);
        let parsed = self.reject_duplicate(parsed, repetition);
        let parsed = self.check_losses(parsed, repetition)?;

        if let ParsedLine::Item { key, .. } | ParsedLine::Expired { key } = &parsed {
            if self.pending.is_full(key, record.raw.len()) {
                self.flush()?;
            }
            self.pending.bytes += record.raw.len();
        }
        self.check_collection_has_no_gap(&parsed)?;

        match parsed {
            ParsedLine::Item { key, .. } | ParsedLine::Expired { key }
                if repetition == Repetition::Same =>
            {
                self.losses.add(SAME_ROW, &key);
                self.pending.mention_key(key);
            }
            ParsedLine::Item { key, json, note, .. } => self.push_item(key, json, note),
            ParsedLine::Expired { key } => self.push_expired(key),
            ParsedLine::Append(request) => return self.push_append(request, record.raw),
            ParsedLine::Library(code) if self.settings.prefix.0.is_empty() => {
                self.push_library(code)?;
            }
            ParsedLine::Library(code) => self.leave_out_library(&code)?,
            ParsedLine::Blank => {}
            ParsedLine::Invalid(reason) if self.stops_on_invalid() => {
                // Store everything before the invalid line, so that the import can resume from it.
                self.flush()?;
                let location = self.location();
                let reason = on_one_line(&reason);
                anyhow::bail!(
                    "{location}: {reason}; fix it, or skip invalid entries with --skip-invalid"
                );
            }
            // `check_collection_has_no_gap` has already failed for an `InvalidAppend`.
            ParsedLine::Invalid(reason)
            | ParsedLine::InvalidAppend(reason)
            | ParsedLine::Unsupported(reason) => {
                self.totals.skipped += 1;
                let reason = on_one_line(&reason);
                self.send(ReaderMessage::Invalid { location: self.location(), reason })?;
            }
        }

        self.totals.lines += 1;
        self.advance(record.raw);
        Ok(())
    }

    /// Makes an item invalid if the pending batch has its key and it may not replace that entry.
    fn reject_duplicate<'a>(
        &self,
        parsed: ParsedLine<'a>,
        repetition: Repetition,
    ) -> ParsedLine<'a> {
        if let ParsedLine::Item { key, .. } = &parsed
            && repetition != Repetition::Same
            && !self.settings.last_duplicate_wins
            && self.pending.keys.contains_key(key)
        {
            return ParsedLine::Invalid(format!(
                "the key {key:?} occurs twice, but each entry can only be restored once"
            ));
        }
        parsed
    }

    /// Records the key of a line, and compares the line with the earlier ones.
    fn check_repetition(&mut self, parsed: &ParsedLine<'_>) -> Repetition {
        let line = self.next_line();
        let Some(earlier_keys) = &mut self.earlier_keys else { return Repetition::None };

        match parsed {
            ParsedLine::Item { key, json, .. } => earlier_keys.record(key, Contents::of_item(json)),
            ParsedLine::Expired { key } => earlier_keys.record(key, Contents::EXPIRED),
            ParsedLine::Append(request)
                if request.options.replace
                    && self.collections.is_first_line(request, self.batch_start) =>
            {
                earlier_keys.record(&request.key, Contents::of_collection(line))
            }
            _ => Repetition::None,
        }
    }

    /// Refuses a line that would lose data, unless the user has accepted each of its losses.
    fn check_losses<'a>(
        &mut self,
        parsed: ParsedLine<'a>,
        repetition: Repetition,
    ) -> anyhow::Result<ParsedLine<'a>> {
        let (key, overwrites, losses) = match &parsed {
            ParsedLine::Item { key, losses, .. } => {
                (key, self.settings.last_duplicate_wins, losses.as_slice())
            }
            ParsedLine::Expired { key } => (key, false, &[][..]),
            ParsedLine::Append(request) => (&request.key, !request.has_expired, &[][..]),
            _ => return Ok(parsed),
        };

        let repeated = if overwrites { &DataLoss::KeyReplaced } else { &DataLoss::KeyRepeated };
        let repeated = (repetition == Repetition::Different).then_some(repeated);
        for loss in repeated.into_iter().chain(losses) {
            if self.accepts(loss.kind()) {
                self.losses.add(loss.warning(), key);
                continue;
            }

            let reason = loss.refusal(key.as_bytes());
            if self.settings.stops_at_loss {
                self.flush()?;
                anyhow::bail!("{}: {reason}", self.location());
            }
            self.totals.refused += 1;
            return Ok(ParsedLine::Unsupported(reason));
        }
        Ok(parsed)
    }

    /// Stops the import if an invalid line may belong to a collection.
    fn check_collection_has_no_gap(&mut self, parsed: &ParsedLine<'_>) -> anyhow::Result<()> {
        let reason = match self.gaps.check(parsed) {
            Ok(()) => return Ok(()),
            Err(CollectionGap::ThisLine { reason }) => {
                self.flush()?;
                reason
            }
            // Do not flush, so that a resumed import reads the invalid line again.
            Err(CollectionGap::PreviousLine) => "it continues a collection after an invalid line",
        };
        anyhow::bail!(
            "{}: {}; fix the input, because the lines of a collection cannot be skipped",
            self.location(),
            on_one_line(reason)
        )
    }

    fn push_item(&mut self, key: Key, json: &[u8], note: Option<&'static str>) {
        if let Some(note) = note {
            self.losses.add(note, &key);
        }

        let document =
            if self.settings.detects_documents { convert_to_document(json) } else { None };
        self.count_if_cached(&key);
        self.pending.add_item(key, document.as_deref().unwrap_or(json), self.next_line());
        self.totals.entries += 1;
    }

    fn count_if_cached(&mut self, key: &Key) {
        if self.cache().is_some_and(|cache| cache.covers(key.as_str())) {
            self.totals.cached += 1;
        }
    }

    fn push_expired(&mut self, key: Key) {
        self.totals.expired += 1;
        self.pending.add_key_without_item(key);
    }

    /// Sends a line that appends to a collection as a separate batch. Batches with the same key
    /// are sent one at a time, so the lines of a collection are applied in order.
    fn push_append(&mut self, request: Box<AppendRequest>, raw: &[u8]) -> anyhow::Result<()> {
        let is_first_line = self.collections.is_first_line(&request, self.batch_start);
        self.flush()?;

        let entries_before = self.totals.entries;
        if is_first_line {
            self.collections.count_first_line(&request, &mut self.totals);
        } else {
            self.collections.count_later_line(&request, &mut self.totals);
        }
        if self.totals.entries > entries_before {
            self.count_if_cached(&request.key);
        }

        if request.is_deletion()
            && let Some(earlier_keys) = &mut self.earlier_keys
        {
            earlier_keys.allow_repetition(&request.key);
        }
        if !request.has_expired {
            self.pending.set_append(request, self.next_line());
        }

        self.totals.lines += 1;
        self.advance(raw);
        self.flush()
    }

    /// Adds a library, which counts as an entry. Consecutive libraries form a separate batch.
    fn push_library(&mut self, code: String) -> anyhow::Result<()> {
        if !self.pending.accepts_library() {
            self.flush()?;
        }

        self.pending.add_library(code, self.next_line());
        self.totals.entries += 1;
        Ok(())
    }

    /// Reports a library in an import that selects or renames keys. A library belongs to no key, and
    /// replacing it would affect the programs that use the other keys.
    pub(super) fn leave_out_library(&self, code: &str) -> anyhow::Result<()> {
        self.note(format!("{} was left out because of --prefix or --match", describe_library(code)))
    }

    /// Marks the current collection as complete, so that an invalid item after it can be skipped.
    pub(super) fn end_collection(&mut self) {
        self.collections.end_collection();
        self.gaps.end_collection();
    }

    /// Sends the pending batch, if there is one.
    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        if self.offset == self.batch_start {
            return Ok(());
        }

        let mut pending = std::mem::replace(&mut self.pending, PendingBatch::new());
        pending.remove_superseded();
        let PendingBatch { items, append, libraries, lines, keys, hasher, .. } = pending;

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
            libraries,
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
        let result = result
            .and_then(|()| self.report_distant_repetitions())
            .and_then(|()| self.flush())
            .map(|()| self.totals);

        // Ignore send errors, because the receiver is gone if the import was stopped.
        for warning in self.losses.warnings() {
            if self.note(warning).is_err() {
                break;
            }
        }
        let _ = self.send(ReaderMessage::End(result));
    }

    /// Reports the repeated keys that can only be found at the end of a large input.
    fn report_distant_repetitions(&mut self) -> anyhow::Result<()> {
        let Some(earlier_keys) = self.earlier_keys.take() else { return Ok(()) };
        let count = earlier_keys.count_unnoticed().context(
            "cannot search the input for repeated keys; set TMPDIR to a folder with free space",
        )?;
        if count == 0 {
            return Ok(());
        }

        let entries = kvstore_text::entries(count);
        self.report_loss(
            Loss::RepeatedKeys,
            format!("{entries} {}", DataLoss::KeyRepeated.warning()),
        )
    }

    fn send(&self, message: ReaderMessage) -> anyhow::Result<()> {
        Ok(self.sender.send(message)?)
    }
}

// The queries and reports that individual sources use.
impl Batcher {
    /// Resumes from a previously saved offset.
    pub(super) fn resume(&mut self, offset: u64, totals: ImportTotals) {
        self.batch_start = offset;
        self.offset = offset;
        self.totals = totals;
    }

    /// Adopts the keys of a batcher that has read the input up to the offset of [`Self::resume`].
    pub(super) fn remember_keys_of(&mut self, earlier: Self) {
        self.earlier_keys = earlier.earlier_keys;
        self.collections.continue_after(earlier.collections);
    }

    /// Returns a batcher that stores and reports nothing.
    pub(super) fn discarding(&self) -> Self {
        let settings = BatcherSettings { prefix: KeyPrefix::default(), ..self.settings.clone() };
        Self::new(self.sender.to_discarding(), settings, Box::new(|| 0))
    }

    /// Blocks until the server has stored all lines so far.
    pub(super) fn wait_until_stored(&mut self) -> anyhow::Result<()> {
        self.flush()?;
        Ok(self.sender.wait_until_stored()?)
    }

    /// Makes messages refer to items instead of lines.
    pub(super) const fn count_as_items(&mut self) {
        self.unit = "item";
    }

    /// Makes messages refer to rows, and gives the next row this number.
    pub(super) const fn continue_at_row(&mut self, row: u64) {
        self.unit = "row";
        let rows_above = row - 1;
        self.unpushed_rows = rows_above - self.totals.lines;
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

    /// Reports a loss that concerns the whole source, and fails unless the user has accepted it.
    pub(super) fn report_loss(&mut self, loss: Loss, reason: String) -> anyhow::Result<()> {
        if self.accepts(loss) {
            return self.note(format!("the input: {reason}"));
        }

        let reason = format!("{reason}; to continue anyway, {}", loss.advice());
        anyhow::ensure!(!self.settings.stops_at_loss, "the input: {reason}");
        self.totals.refused += 1;
        self.send(ReaderMessage::Invalid { location: "the input".into(), reason })
    }

    /// Returns the keys that the destination may evict.
    pub(super) const fn cache(&self) -> Option<&CacheSettings> {
        self.settings.cache.as_ref()
    }

    pub(super) fn accepts(&self, loss: Loss) -> bool {
        self.settings.accepted_losses.contains(&loss)
    }

    pub(super) fn stops_at(&self, loss: Loss) -> bool {
        self.settings.stops_at_loss && !self.accepts(loss)
    }

    /// Records an additional note about the next entry.
    pub(super) fn note_entry(&mut self, kind: &'static str, key: &Key) {
        let mut key = key.clone();
        let mut redis_name = None;
        if self.settings.prefix.prepend(&mut key, &mut redis_name).is_ok() {
            self.losses.add(kind, &key);
        }
    }

    /// Sends a notice to the user.
    pub(super) fn note(&self, text: String) -> anyhow::Result<()> {
        self.send(ReaderMessage::Note(text))
    }

    pub(super) fn stops_on_invalid(&self) -> bool {
        self.settings.on_invalid == OnInvalid::Stop
    }

    /// Adds input bytes to the hash of the pending batch and advances the offset, without adding an
    /// item. This is used, for example, for a line that is too long to buffer.
    pub(super) fn advance(&mut self, raw: &[u8]) {
        self.pending.hasher.update(raw);
        self.offset += raw.len() as u64;
    }

    /// Returns the number of the next line.
    pub(super) const fn next_line(&self) -> u64 {
        self.unpushed_rows + self.totals.lines + 1
    }

    /// Names the next line for a message, as in "row 7".
    fn location(&self) -> String {
        format!("{} {}", self.unit, self.next_line())
    }
}
