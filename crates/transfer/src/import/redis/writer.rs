//! Stores Redis keys in the form that the Redis port uses. Strings and small collections become
//! batch items. A larger collection or a hash with field TTLs becomes a series of appends.
//!
//! A source passes a collection as `begin`, any number of `element` and `group_record` calls, and
//! `end`. Before `end`, it can call `restart` to pass the elements again from the beginning. It
//! calls `abandon` instead of `end` if it cannot read the collection.

use std::mem::take;

use anyhow::Context;
use foldhash::HashSet;
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::{CollectionKind, GroupRecord, Key, Timestamp, Ttl};

use super::{
    elements::inline_value,
    fingerprint::{Fingerprint, KeyReading, KeyState, key_hash},
    item_json::{ItemValue, TargetKey, write_deletion, write_item},
    ledger::Ledger,
    member_expiries::{MemberDeadlines, MemberExpiries},
    open_collection::OpenCollection,
    selection::{KeySelection, stored_key},
    visitor::{CollectionTrailer, RedisElement, RedisKey, RedisVisitor},
};
use crate::{
    NamedKey,
    import::{
        batcher::Batcher,
        loss::Loss,
        record::{
            ParsedLine, SourceRecord,
            display::{describe_library, display_key},
        },
    },
};

pub(super) const HAS_MEMBER_TTLS: &str =
    "has members with expiry times, which kvstore supports only in hashes";
const FIELD_TTLS_CLAMPED: &str =
    "had fields with an expiry time after 4199-11-24, which will expire on that day";

/// How a recording writer treats a key that it cannot copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Skips {
    Reported,
    /// The key only gets a reading, because a later attempt may succeed.
    Deferred,
}

/// The readings of the keys that a writer has received.
struct Recording {
    skips: Skips,
    readings: Vec<KeyReading>,
    /// The current collection.
    open: Option<(RedisKey, Fingerprint)>,
}

pub(super) struct RedisWriter<'a> {
    batcher: &'a mut Batcher,
    pub(super) selection: &'a KeySelection,
    pub(super) member_expiries: MemberExpiries,
    /// The part of `member_expiries` that belongs to the current collection.
    deadlines: MemberDeadlines,
    clock: SystemClock,
    /// `None` outside a collection, and while the elements of a skipped collection arrive.
    collection: Option<OpenCollection>,
    json: Vec<u8>,
    recording: Option<Recording>,
    /// If this is set, each write requires the revision that the ledger has. It needs a recording.
    ledger: Option<&'a mut Ledger>,
    /// If this is set, it collects the [hash](key_hash) of each stored key.
    pub(super) key_hashes: Option<HashSet<u64>>,
}

impl<'a> RedisWriter<'a> {
    pub(super) fn new(batcher: &'a mut Batcher, selection: &'a KeySelection) -> Self {
        Self {
            batcher,
            selection,
            member_expiries: MemberExpiries::default(),
            deadlines: MemberDeadlines::default(),
            clock: SystemClock::default(),
            collection: None,
            json: Vec::new(),
            recording: None,
            ledger: None,
            key_hashes: None,
        }
    }

    /// Makes the writer keep a reading of each key, for [`Self::take_readings`].
    pub(super) fn recording(self, skips: Skips) -> Self {
        Self { recording: Some(Recording { skips, readings: Vec::new(), open: None }), ..self }
    }

    /// Makes the writer replace and delete only the revisions that `ledger` has.
    pub(super) fn conditional(self, ledger: &'a mut Ledger) -> Self {
        Self { ledger: Some(ledger), ..self.recording(Skips::Deferred) }
    }

    /// Returns the readings since the last call. A collection that an error has interrupted counts as
    /// stored if a part of it was sent.
    pub(super) fn take_readings(&mut self) -> Vec<KeyReading> {
        if let Some(collection) = self.collection.take()
            && collection.has_sent()
        {
            self.record_partial_write(&collection);
            self.record_collection();
            self.batcher.end_collection();
        }
        self.recording.as_mut().map(|recording| take(&mut recording.readings)).unwrap_or_default()
    }

    /// Deletes the copy of a key, if the ledger has one.
    pub(super) fn delete(&mut self, database: u64, name: &[u8]) -> anyhow::Result<()> {
        let source = RedisKey { database, name: name.to_vec(), expires_at_millis: None };
        // A name without a stored key has never been copied.
        let Ok(target) = stored_key(&source, self.selection) else { return Ok(()) };
        self.delete_stored(target.key)
    }

    pub(super) fn delete_stored(&mut self, key: Key) -> anyhow::Result<()> {
        self.wait_for_earlier_write(&key)?;
        let now_millis = self.now_millis();
        let revision =
            self.ledger.as_mut().and_then(|ledger| ledger.start_deletion(&key, now_millis));
        let Some(revision) = revision else { return Ok(()) };

        write_deletion(&key, revision, &mut self.json)?;
        self.batcher.push(SourceRecord::from_entry(ParsedLine::item(key, &self.json)))
    }

    /// The condition of a write needs the revision of the key's previous write.
    fn wait_for_earlier_write(&mut self, key: &Key) -> anyhow::Result<()> {
        if let Some(ledger) = &mut self.ledger
            && ledger.is_pending(key)
        {
            self.batcher.wait_until_stored()?;
            ledger.take_receipts();
        }
        Ok(())
    }

    /// Tells the ledger that the latest reading is being written to `target`.
    fn record_write(&mut self, target: &TargetKey) {
        let reading = self.recording.as_ref().and_then(|recording| recording.readings.last());
        if let (Some(ledger), Some(reading)) = (&mut self.ledger, reading)
            && let Some(fingerprint) = reading.state.fingerprint()
        {
            ledger.start_copy(target, reading.key.expires_at_millis, fingerprint);
        }
    }

    fn record_partial_write(&mut self, collection: &OpenCollection) {
        if let Some(ledger) = &mut self.ledger {
            ledger.start_part(&collection.target, collection.kind);
        }
    }

    fn record(&mut self, key: &RedisKey, state: impl FnOnce() -> KeyState) {
        if let Some(recording) = &mut self.recording {
            recording.readings.push(KeyReading { key: key.clone(), state: state() });
        }
    }

    fn open_fingerprint(&mut self) -> Option<&mut Fingerprint> {
        self.recording.as_mut()?.open.as_mut().map(|(_, fingerprint)| fingerprint)
    }

    fn record_collection(&mut self) {
        if let Some(recording) = &mut self.recording
            && let Some((key, fingerprint)) = recording.open.take()
        {
            recording.readings.push(KeyReading { key, state: KeyState::Stored(fingerprint) });
        }
    }

    /// Reports a key that cannot be copied as the line that `kind` creates, unless skips are deferred.
    fn skip(
        &mut self,
        key: &RedisKey,
        reason: &str,
        kind: fn(String) -> ParsedLine<'static>,
    ) -> anyhow::Result<()> {
        let reason = describe(key.database, &key.name, reason);
        if self.recording.as_ref().is_some_and(|recording| recording.skips == Skips::Deferred) {
            self.record(key, || KeyState::Skipped(reason));
            return Ok(());
        }
        self.push(kind(reason))
    }

    pub(super) const fn batcher(&mut self) -> &mut Batcher {
        self.batcher
    }

    pub(super) fn now_millis(&self) -> i64 {
        self.clock.now().as_micros() / 1_000
    }

    /// Stores the keys that were read before an error, and returns the result. If the error
    /// interrupted a collection, the message names it.
    pub(super) fn finish(self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        if result.is_err() {
            self.batcher.flush()?;
        }

        if let Some(collection) = self.collection
            && collection.has_sent()
        {
            let key = collection.target.key;
            return result
                .with_context(|| format!("only part of the collection {key:?} was copied"));
        }
        result
    }

    /// Reports a key that cannot be read. The import stops unless `--skip-invalid` is set.
    pub(super) fn invalid(&mut self, key: &RedisKey, reason: &str) -> anyhow::Result<()> {
        self.skip(key, reason, ParsedLine::Invalid)
    }

    /// Discards the elements of the current collection, so that it can be read again.
    pub(super) fn restart(&mut self) {
        if let Some(collection) = &mut self.collection {
            collection.restart();
        }
        if let Some(fingerprint) = self.open_fingerprint() {
            fingerprint.restart();
        }
    }

    /// Ends a collection that cannot be read, and deletes the part of it that was sent.
    pub(super) fn abandon(&mut self) -> anyhow::Result<()> {
        self.restart();
        let Some(mut collection) = self.collection.take() else { return Ok(()) };
        if !collection.has_sent() {
            return Ok(());
        }

        // After the restart, this append replaces the key with no elements, which deletes the key.
        self.record_partial_write(&collection);
        collection.send_buffered(self.batcher)?;
        self.batcher.end_collection();

        // The caller counts the key as skipped instead.
        self.batcher.totals.entries -= 1;
        self.batcher.totals.lines -= 1;
        Ok(())
    }

    pub(super) fn push(&mut self, parsed: ParsedLine<'_>) -> anyhow::Result<()> {
        if let (Some(hashes), ParsedLine::Item { key, .. }) = (&mut self.key_hashes, &parsed) {
            hashes.insert(key_hash(key));
        }
        self.batcher.push(SourceRecord::from_entry(parsed))
    }

    /// Returns the stored form of a key. If the key is not to be stored, this reports why.
    fn target(&mut self, source: &RedisKey) -> anyhow::Result<Option<TargetKey>> {
        if !self.selection.includes(source) {
            return Ok(None);
        }

        let NamedKey { key, redis_name } = match stored_key(source, self.selection) {
            Ok(key) => key,
            Err(reason) => {
                self.unsupported(source, &reason)?;
                return Ok(None);
            }
        };

        self.wait_for_earlier_write(&key)?;
        if source.expires_at_millis.is_some_and(|at| at <= self.now_millis()) {
            self.record(source, || KeyState::Expired);
            self.push(ParsedLine::Expired { key })?;
            return Ok(None);
        }

        let expiry = source
            .expires_at_millis
            .map(|at| Ttl::until(Timestamp::from_micros(at.saturating_mul(1_000))));
        if let Some(hashes) = &mut self.key_hashes {
            hashes.insert(key_hash(&key));
        }
        let condition = self.ledger.as_ref().map(|ledger| ledger.condition(&key));
        Ok(Some(TargetKey { key, redis_name, expiry, condition }))
    }

    /// Gives a field its deadline from `deadlines`. Returns `None` for any other member that has
    /// one, because `begin` has checked that such members have expired.
    fn apply_deadline(&self, element: RedisElement) -> Option<RedisElement> {
        match element {
            RedisElement::Field(name, value) => Some(match self.deadlines.get(&name) {
                Some(deadline) => RedisElement::ExpiringField(name, value, *deadline),
                None => RedisElement::Field(name, value),
            }),
            RedisElement::Member(name) | RedisElement::Scored(name, _)
                if self.deadlines.contains_key(&name) =>
            {
                None
            }
            other => Some(other),
        }
    }

    fn push_item(&mut self, target: TargetKey, value: ItemValue<'_>) -> anyhow::Result<()> {
        self.record_write(&target);
        write_item(&target, value, &mut self.json)?;
        let item = ParsedLine::item(target.key, &self.json);
        self.batcher.push(SourceRecord::from_entry(item))
    }
}

impl RedisVisitor for RedisWriter<'_> {
    fn string(&mut self, key: &RedisKey, value: &[u8]) -> anyhow::Result<()> {
        let Some(target) = self.target(key)? else { return Ok(()) };
        self.record(key, || {
            let mut fingerprint = Fingerprint::new(key, None);
            fingerprint.add_string(value);
            KeyState::Stored(fingerprint)
        });
        self.push_item(target, ItemValue::String(value))
    }

    fn begin(&mut self, key: &RedisKey, kind: CollectionKind) -> anyhow::Result<()> {
        self.deadlines = self.member_expiries.take(key);
        let Some(target) = self.target(key)? else { return Ok(()) };

        let has_member_ttls = self.deadlines.values().any(|at| *at > self.now_millis());
        if has_member_ttls && kind != CollectionKind::Hash {
            return self.unsupported(key, HAS_MEMBER_TTLS);
        }

        self.collection = Some(OpenCollection::new(target, kind));
        if let Some(recording) = &mut self.recording {
            recording.open = Some((key.clone(), Fingerprint::new(key, Some(kind))));
        }
        Ok(())
    }

    fn element(&mut self, element: RedisElement) -> anyhow::Result<()> {
        let Some(element) = self.apply_deadline(element) else { return Ok(()) };
        if let RedisElement::ExpiringField(_, _, deadline) = element
            && deadline <= self.now_millis()
        {
            return Ok(());
        }
        if let Some(fingerprint) = self.open_fingerprint() {
            fingerprint.add_element(&element);
        }
        let Some(collection) = &mut self.collection else { return Ok(()) };
        collection.add_element(element, self.batcher)
    }

    fn group_record(&mut self, record: GroupRecord) -> anyhow::Result<()> {
        if let Some(fingerprint) = self.open_fingerprint() {
            fingerprint.groups.add_record(&record);
        }
        let Some(collection) = &mut self.collection else { return Ok(()) };
        collection.add_group_record(record, self.batcher)
    }

    fn end(&mut self, trailer: CollectionTrailer) -> anyhow::Result<()> {
        let Some(mut collection) = self.collection.take() else { return Ok(()) };
        if collection.has_clamped_deadline {
            self.batcher.note_entry(FIELD_TTLS_CLAMPED, &collection.target.key);
        }

        let last_id = collection.stream_last_id(trailer);
        if let Some(last_id) = last_id
            && let Some(fingerprint) = self.open_fingerprint()
        {
            fingerprint.add(last_id);
            fingerprint.groups.add_trailer(trailer);
        }

        if !collection.fits_in_one_entry() {
            self.record_collection();
            self.record_write(&collection.target);
            collection.send_last(trailer, self.batcher)?;
            self.batcher.end_collection();
            return Ok(());
        }

        let OpenCollection { target, kind, elements, .. } = collection;
        if elements.is_empty() && kind != CollectionKind::Stream {
            // Only a stream can be empty in Redis. So the fields of this collection have expired,
            // or its key was deleted while it was being read.
            return self.push(match kind {
                CollectionKind::Hash => ParsedLine::Expired { key: target.key },
                _ if !self.deadlines.is_empty() => ParsedLine::Expired { key: target.key },
                _ => ParsedLine::Blank,
            });
        }

        self.record_collection();
        let value = inline_value(kind, elements, last_id);
        self.push_item(target, ItemValue::Collection(kind, &value))
    }

    fn unsupported(&mut self, key: &RedisKey, reason: &str) -> anyhow::Result<()> {
        if !self.selection.includes(key) {
            return Ok(());
        }
        self.skip(key, reason, ParsedLine::Unsupported)
    }

    fn library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        let text = String::from_utf8_lossy(code);
        if self.selection.is_set() {
            return self.batcher.leave_out_library(&text);
        }

        if str::from_utf8(code).is_err() {
            let reason = format!("{} is not valid UTF-8", describe_library(&text));
            return self.push(ParsedLine::Unsupported(reason));
        }
        self.push(ParsedLine::Library(text.into_owned()))
    }

    fn incomplete(&mut self, reason: &str) -> anyhow::Result<()> {
        self.batcher.report_loss(Loss::UnseenKeys, reason.to_owned())
    }
}

/// Returns a sentence about a key, which `reason` completes.
pub(super) fn describe(database: u64, name: &[u8], reason: &str) -> String {
    match (display_key(name), database) {
        (name, 0) => format!("the key {name} {reason}"),
        (name, database) => format!("the key {name} in database {database} {reason}"),
    }
}
