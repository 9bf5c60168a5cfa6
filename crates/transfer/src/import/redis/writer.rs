//! Stores Redis keys in the form that the Redis port uses. Strings and small collections become
//! batch items. A larger collection or a hash with field TTLs becomes a series of appends.
//!
//! A source passes a collection as `begin`, any number of `element` and `group_record` calls, and
//! `end`. The writer buffers the elements and sends an append whenever the buffer is full. The
//! first append replaces the key, and the later ones extend it. If nothing has been sent by `end`,
//! a small collection is stored *inline* instead, as the value of one batch item.
//!
//! Before `end`, a source can call `restart` to pass the elements again from the beginning. It
//! calls `abandon` instead of `end` if it cannot read the collection.

use std::io::Write as _;

use anyhow::{Context, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_client::AppendOptions;
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::{
    CollectionKind, Expiry, GroupRecord, Key, Timestamp, Ttl, glob,
    limits::{REDIS_DATABASES, REDIS_NAME_BYTES_MAX},
    redis_names,
};
use serde_json::value::RawValue;

use super::{
    elements::{format_id, inline_value, json_array},
    visitor::{CollectionTrailer, RedisElement, RedisKey, RedisVisitor, StreamEntryId},
};
use crate::{
    NamedKey,
    import::{
        append::AppendRequest,
        batcher::{Batcher, ParsedLine, SourceRecord},
        field_ttls::FieldTtls,
        key_display::display_key,
    },
    limits::{
        FIELD_DEADLINE_MILLIS_MAX, IMPORT_BATCH_BYTES_MAX, IMPORT_BATCH_ITEMS_MAX,
        REDIS_INLINE_BYTES_MAX, REDIS_INLINE_ELEMENTS_MAX, REDIS_INLINE_HASH_BYTES_MAX,
    },
};

const FIELD_TTLS_CLAMPED: &str =
    "had fields with an expiry time after 4199-11-24, which will expire on that day";

/// Which keys to import, and how to name them.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeySelection {
    /// A glob pattern that the original name must match.
    pub(crate) pattern: Option<String>,
    /// The text to put before each name. If it begins with `db<n>:`, the keys of `moved_database`
    /// are stored in database `n`, and only the rest of the text is put before their names.
    pub(crate) prefix: String,
    /// The source database that a `db<n>:` prefix moves. It is the database in the URL, or else 0.
    pub(crate) moved_database: u64,
}

/// A key in the form in which it is stored.
struct TargetKey {
    key: Key,
    redis_name: Option<String>,
    expiry: Option<Ttl>,
}

/// The collection whose elements are arriving.
struct OpenCollection {
    target: TargetKey,
    kind: CollectionKind,
    /// The elements that have not been sent, and their total size.
    elements: Vec<RedisElement>,
    bytes: usize,
    groups: Vec<GroupRecord>,
    /// The ID of the last stream entry that has arrived, or `0-0` if there is none.
    last_id: StreamEntryId,
    /// Whether the next append replaces the key.
    replaces: bool,
    /// Whether any elements have been sent, possibly before a restart.
    has_sent: bool,
    field_ttls: FieldTtls,
    /// Whether the deadline of any field was reduced to the maximum.
    has_clamped_deadline: bool,
}

pub(super) struct RedisWriter<'a> {
    batcher: &'a mut Batcher,
    selection: &'a KeySelection,
    clock: SystemClock,
    /// `None` outside a collection, and while the elements of a skipped collection arrive.
    collection: Option<OpenCollection>,
    json: Vec<u8>,
}

impl<'a> RedisWriter<'a> {
    pub(super) fn new(batcher: &'a mut Batcher, selection: &'a KeySelection) -> Self {
        let clock = SystemClock::default();
        Self { batcher, selection, clock, collection: None, json: Vec::new() }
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

        match self.collection.filter(|collection| collection.has_sent) {
            Some(OpenCollection { target, .. }) => result.with_context(|| {
                format!("only part of the collection {:?} was copied", target.key)
            }),
            None => result,
        }
    }

    /// Reports a key that cannot be read. The import stops unless `--skip-invalid` is set.
    pub(super) fn invalid(&mut self, key: &RedisKey, reason: &str) -> anyhow::Result<()> {
        self.push(ParsedLine::Invalid(describe(key, reason)))
    }

    /// Discards the elements of the current collection, so that it can be read again.
    pub(super) fn restart(&mut self) {
        if let Some(collection) = &mut self.collection {
            collection.elements.clear();
            collection.bytes = 0;
            collection.replaces = true;
        }
    }

    /// Ends a collection that cannot be read, and deletes the part of it that was sent.
    pub(super) fn abandon(&mut self) -> anyhow::Result<()> {
        self.restart();
        let Some(mut collection) = self.collection.take() else { return Ok(()) };
        if !collection.has_sent {
            return Ok(());
        }

        // After the restart, this append replaces the key with no elements, which deletes the key.
        collection.append(None, self.batcher)?;
        self.batcher.end_collection();

        // The caller counts the key as skipped instead.
        self.batcher.totals.entries -= 1;
        self.batcher.totals.lines -= 1;
        Ok(())
    }

    pub(super) fn push(&mut self, parsed: ParsedLine<'_>) -> anyhow::Result<()> {
        self.batcher.push(SourceRecord::from_entry(parsed, None))
    }

    /// Returns whether the user has asked to filter or rename the keys.
    pub(super) fn has_selection(&self) -> bool {
        self.selection.pattern.is_some() || !self.selection.prefix.is_empty()
    }

    fn is_selected(&self, key: &RedisKey) -> bool {
        let pattern = self.selection.pattern.as_ref();
        pattern.is_none_or(|pattern| glob::matches(pattern.as_bytes(), &key.name))
    }

    /// Returns the stored form of a key. If the key is not to be stored, this reports why.
    fn target(&mut self, source: &RedisKey) -> anyhow::Result<Option<TargetKey>> {
        if !self.is_selected(source) {
            return Ok(None);
        }

        let NamedKey { key, redis_name } = match stored_key(source, self.selection) {
            Ok(key) => key,
            Err(reason) => {
                self.unsupported(source, &reason)?;
                return Ok(None);
            }
        };

        if source.expires_at_millis.is_some_and(|at| at <= self.now_millis()) {
            self.push(ParsedLine::Expired { key })?;
            return Ok(None);
        }

        let expiry = source
            .expires_at_millis
            .map(|at| Ttl::until(Timestamp::from_micros(at.saturating_mul(1_000))));
        Ok(Some(TargetKey { key, redis_name, expiry }))
    }

    /// Pushes a batch item. `write_value` appends its `value` and any fields that describe it.
    fn push_item(
        &mut self,
        TargetKey { key, redis_name, expiry }: TargetKey,
        write_value: impl FnOnce(&mut Vec<u8>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let json = &mut self.json;
        json.clear();
        json.shrink_to(IMPORT_BATCH_BYTES_MAX);

        json.extend_from_slice(b"{\"key\":");
        serde_json::to_writer(&mut *json, key.as_str())?;
        json.extend_from_slice(b",\"value\":");
        write_value(json)?;

        if let Some(deadline) = expiry.and_then(Ttl::deadline) {
            let deadline = jiff::Timestamp::from_microsecond(deadline.as_micros())?;
            write!(json, ",\"expires_at\":\"{deadline}\"")?;
        }
        json.push(b'}');
        if let Some(name) = redis_name {
            crate::json::add_field(json, "redis_name", &name);
        }

        self.batcher.push(SourceRecord::from_entry(ParsedLine::Item { key, json }, None))
    }

    /// Pushes a collection that is small enough to be stored as a single entry.
    fn push_inline(
        &mut self,
        OpenCollection { target, kind, elements, .. }: OpenCollection,
        last_id: Option<StreamEntryId>,
    ) -> anyhow::Result<()> {
        let value = inline_value(kind, elements, last_id);

        self.push_item(target, |json| {
            if kind == CollectionKind::Hash {
                json.extend_from_slice(&value);
                return Ok(());
            }

            serde_json::to_writer(&mut *json, str::from_utf8(&value)?)?;
            Ok(write!(json, ",\"content_type\":\"{}\"", kind.media_type().as_str())?)
        })
    }
}

impl OpenCollection {
    fn fits_in_one_entry(&self) -> bool {
        if self.has_sent || !self.groups.is_empty() || self.field_ttls != FieldTtls::Absent {
            return false;
        }

        match self.kind {
            CollectionKind::Hash => self.bytes <= REDIS_INLINE_HASH_BYTES_MAX,
            _ => {
                self.bytes <= REDIS_INLINE_BYTES_MAX
                    && self.elements.len() <= REDIS_INLINE_ELEMENTS_MAX
            }
        }
    }

    /// Sends the elements that have arrived since the last append. `last_id` is only set for the
    /// final append of a stream.
    fn append(
        &mut self,
        last_id: Option<StreamEntryId>,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        let json = String::from_utf8(json_array(&self.elements))?;
        let elements = RawValue::from_string(json)?;
        self.elements.clear();
        self.bytes = 0;

        // All appends of a collection count as one item of the source, but the batcher counts each.
        if self.has_sent {
            batcher.totals.lines -= 1;
        }
        self.has_sent = true;

        let mut options = AppendOptions::default();
        options.replace = std::mem::take(&mut self.replaces);
        options.groups = std::mem::take(&mut self.groups);
        options.redis_name.clone_from(&self.target.redis_name);
        options.last_id = last_id.map(format_id);
        options.expiry = Expiry::Set(self.target.expiry);

        let request = AppendRequest {
            key: self.target.key.clone(),
            kind: self.kind,
            arrays: vec![elements],
            options,
            has_expired: false,
            field_ttls: self.field_ttls,
        };
        batcher.push(SourceRecord::from_entry(ParsedLine::Append(Box::new(request)), None))
    }
}

impl RedisVisitor for RedisWriter<'_> {
    fn string(&mut self, key: &RedisKey, value: &[u8]) -> anyhow::Result<()> {
        let Some(target) = self.target(key)? else { return Ok(()) };

        // Control characters take six bytes each in JSON, so base64 is smaller for binary data. A
        // value counts as binary if it is not UTF-8 or contains a NUL byte.
        self.push_item(target, |json| match str::from_utf8(value) {
            Ok(text) if memchr::memchr(0, value).is_none() => {
                Ok(serde_json::to_writer(json, text)?)
            }
            _ => Ok(write!(json, "\"{}\",\"encoding\":\"base64\"", STANDARD.encode(value))?),
        })
    }

    fn begin(&mut self, key: &RedisKey, kind: CollectionKind) -> anyhow::Result<()> {
        self.collection = self.target(key)?.map(|target| OpenCollection {
            target,
            kind,
            elements: Vec::new(),
            bytes: 0,
            groups: Vec::new(),
            last_id: (0, 0),
            replaces: true,
            has_sent: false,
            field_ttls: FieldTtls::Absent,
            has_clamped_deadline: false,
        });
        Ok(())
    }

    fn element(&mut self, mut element: RedisElement) -> anyhow::Result<()> {
        if matches!(element, RedisElement::ExpiringField(_, _, at) if at <= self.now_millis()) {
            return Ok(());
        }
        let Some(collection) = &mut self.collection else { return Ok(()) };

        if let RedisElement::ExpiringField(_, _, deadline) = &mut element {
            collection.field_ttls = FieldTtls::Present;
            if *deadline > FIELD_DEADLINE_MILLIS_MAX {
                *deadline = FIELD_DEADLINE_MILLIS_MAX;
                collection.has_clamped_deadline = true;
            }
        }

        let is_full = collection.elements.len() >= IMPORT_BATCH_ITEMS_MAX
            || collection.bytes + element.bytes() > IMPORT_BATCH_BYTES_MAX;
        if is_full && !collection.elements.is_empty() {
            collection.append(None, self.batcher)?;
        }

        if let RedisElement::Entry(id, _) = &element {
            collection.last_id = *id;
        }
        collection.bytes += element.bytes();
        collection.elements.push(element);
        Ok(())
    }

    fn group_record(&mut self, record: GroupRecord) -> anyhow::Result<()> {
        let Some(collection) = &mut self.collection else { return Ok(()) };
        if collection.groups.len() >= IMPORT_BATCH_ITEMS_MAX {
            collection.append(None, self.batcher)?;
        }
        collection.groups.push(record);
        Ok(())
    }

    fn end(&mut self, trailer: CollectionTrailer) -> anyhow::Result<()> {
        let Some(mut collection) = self.collection.take() else { return Ok(()) };
        if collection.has_clamped_deadline {
            self.batcher.report_data_loss(FIELD_TTLS_CLAMPED, &collection.target.key);
        }

        // A stream's last ID can be greater than that of its last entry if entries were deleted.
        let last_id = (collection.kind == CollectionKind::Stream)
            .then(|| collection.last_id.max(trailer.last_id.unwrap_or_default()));

        if !collection.fits_in_one_entry() {
            collection.append(last_id, self.batcher)?;
            self.batcher.end_collection();
            Ok(())
        } else if collection.elements.is_empty() && last_id.is_none() {
            // Redis has no empty collections other than streams. This one has no elements, so its
            // fields have expired, or its key was deleted while it was being read.
            self.push(match collection.kind {
                CollectionKind::Hash => ParsedLine::Expired { key: collection.target.key },
                _ => ParsedLine::Blank,
            })
        } else {
            self.push_inline(collection, last_id)
        }
    }

    fn unsupported(&mut self, key: &RedisKey, reason: &str) -> anyhow::Result<()> {
        if !self.is_selected(key) {
            return Ok(());
        }
        self.push(ParsedLine::Unsupported(describe(key, reason)))
    }

    fn incomplete(&mut self, reason: &str) -> anyhow::Result<()> {
        ensure!(
            !self.batcher.stops_on_invalid(),
            "{reason}; to continue anyway, use --skip-invalid"
        );
        self.batcher.report_missing(1, reason.to_owned())
    }
}

fn describe(key: &RedisKey, reason: &str) -> String {
    match (display_key(&key.name), key.database) {
        (name, 0) => format!("the key {name} {reason}"),
        (name, database) => format!("the key {name} in database {database} {reason}"),
    }
}

/// Returns the stored key, or the reason why there is none.
fn stored_key(source: &RedisKey, selection: &KeySelection) -> Result<NamedKey, String> {
    let (database, prefix) = destination(source, selection).ok_or_else(|| {
        format!("cannot be stored, because kvstore has {REDIS_DATABASES} databases")
    })?;

    let prefixed = (!prefix.is_empty()).then(|| [prefix.as_bytes(), &source.name].concat());
    let named = NamedKey::from_name(database, prefixed.as_ref().unwrap_or(&source.name))
        .ok_or_else(|| format!("must have a name of at most {REDIS_NAME_BYTES_MAX} bytes"))?;

    match redis_names::split_database(named.key.as_str()) {
        (found, _) if found == database => Ok(named),
        (found, _) => Err(format!(
            "would become a key of database {found}, which kvstore stores under \"db{found}:\"; \
             rename the key, or import it with --prefix"
        )),
    }
}

/// Returns the database in which a key is stored and the text to put before its name, or `None` if
/// kvstore has no such database.
fn destination<'a>(source: &RedisKey, selection: &'a KeySelection) -> Option<(u8, &'a str)> {
    let prefix = selection.prefix.as_str();
    if source.database == selection.moved_database
        && let Some(destination) = split_explicit_database(prefix)
    {
        return Some(destination);
    }

    let database = u8::try_from(source.database).ok()?;
    (database < REDIS_DATABASES).then_some((database, prefix))
}

/// Splits a prefix that starts with `db<n>:`, including `db0:`, into the database and the rest.
fn split_explicit_database(prefix: &str) -> Option<(u8, &str)> {
    match redis_names::split_database(prefix) {
        (0, _) => prefix.strip_prefix("db0:").map(|rest| (0, rest)),
        database_and_rest => Some(database_and_rest),
    }
}
