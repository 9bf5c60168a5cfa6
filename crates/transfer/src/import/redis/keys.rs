//! Copies one page of scanned keys from a running Redis server. Strings are fetched in bulk, and
//! every other key is fetched according to its type.
//!
//! 1. `copy_strings` finds the strings with STRLEN and fetches them with MGET.
//! 2. `copy_others` handles the *other* keys, which are all keys that the first step has left over.
//!    These can include strings. It runs TYPE, and then fetches each value or first page.
//!
//! Redis keeps serving writes, so a key can vanish or change its type between any two commands.

use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_types::CollectionKind;
use redis::{Pipeline, Value, pipe};

use super::{
    collections::{self, CollectionCopy, RedisPage},
    connection::{RedisConnection, parse_reply},
    field_deadlines::FieldDeadlines,
    visitor::{RedisKey, RedisVisitor},
    writer::RedisWriter,
};
use crate::{
    import::batcher::ParsedLine,
    limits::{IMPORT_LINE_BYTES_MAX, REDIS_FETCH_BYTES},
};

/// The number of collections whose first pages are fetched in one pipeline.
const COLLECTIONS_PER_FETCH: usize = 32;
/// The reply to PTTL and PEXPIRETIME for a key without a TTL. The reply for a missing key is lower.
const NO_EXPIRY: i64 = -1;

pub(super) struct KeyCopy<'a, 'w> {
    pub(super) connection: &'a mut RedisConnection,
    pub(super) writer: &'a mut RedisWriter<'w>,
    /// The total size of the keys and values fetched so far.
    pub(super) bytes_read: &'a AtomicU64,
    /// Whether the source is a kvstore server.
    pub(super) is_kvstore: bool,
    /// Whether expiry times are copied as they are. Otherwise, the remaining TTLs are copied.
    pub(super) copies_expiry_times: bool,
    pub(super) field_deadlines: &'a FieldDeadlines,
}

/// The type of a key that can be imported.
#[derive(Clone, Copy)]
enum KeyType {
    String,
    Collection(CollectionKind),
}

/// The result of the first request for a key.
enum Fetched {
    String(Vec<u8>),
    /// The first page of a collection, or the reason why it cannot be used.
    Collection(CollectionKind, Result<RedisPage, String>),
    /// The key was deleted or has expired since the scan.
    Vanished,
    /// Redis returned this error.
    Unreadable(String),
}

impl Fetched {
    fn parse(key_type: KeyType, reply: Value) -> Self {
        match (key_type, reply) {
            (KeyType::String, Value::BulkString(value)) => Self::String(value),
            (KeyType::String, _) => Self::Vanished,
            (KeyType::Collection(kind), reply) => {
                Self::Collection(kind, RedisPage::parse_first(kind, reply))
            }
        }
    }
}

impl KeyCopy<'_, '_> {
    pub(super) fn run(&mut self, keys: Vec<RedisKey>) -> anyhow::Result<()> {
        let others = self.copy_strings(keys)?;
        for keys in others.chunks(COLLECTIONS_PER_FETCH) {
            self.copy_others(keys)?;
        }
        Ok(())
    }

    /// Copies the keys that hold strings, and returns the remaining keys for `copy_others`. It runs
    /// STRLEN first, so that it can limit the size of each MGET reply.
    fn copy_strings(&mut self, keys: Vec<RedisKey>) -> anyhow::Result<Vec<RedisKey>> {
        // If the source is a kvstore server, string commands also succeed on a hash, so the type of
        // every key must be checked.
        if self.is_kvstore {
            return Ok(keys);
        }

        let lengths = self.run_for_each_key("STRLEN", &keys)?;
        let mut others = Vec::new();
        let mut strings = Vec::new();
        let mut bytes = 0;

        for (key, length) in keys.into_iter().zip(lengths) {
            // STRLEN returns an error for a key of any other type.
            let Value::Int(length) = length else {
                others.push(key);
                continue;
            };

            let length = usize::try_from(length).unwrap_or(usize::MAX);
            if length > IMPORT_LINE_BYTES_MAX {
                let reason = format!(
                    "has {length} bytes, which exceeds the import limit of {IMPORT_LINE_BYTES_MAX}"
                );
                self.writer.unsupported(&key, &reason)?;
                continue;
            }

            if bytes + length > REDIS_FETCH_BYTES {
                self.fetch_strings(std::mem::take(&mut strings), &mut others)?;
                bytes = 0;
            }
            bytes += length;
            strings.push(key);
        }

        self.fetch_strings(strings, &mut others)?;
        Ok(others)
    }

    /// Copies strings with one MGET. Any key for which MGET returns no value is added to `others`,
    /// so that `copy_others` tries it again. This applies to all of the keys if MGET fails, as it
    /// does in a cluster when the keys are in different slots.
    fn fetch_strings(
        &mut self,
        keys: Vec<RedisKey>,
        others: &mut Vec<RedisKey>,
    ) -> anyhow::Result<()> {
        if keys.is_empty() {
            return Ok(());
        }

        let mut pipeline = Pipeline::with_capacity(keys.len() + 1);
        pipeline.cmd("MGET");
        for key in &keys {
            pipeline.arg(&key.name);
        }
        for key in &keys {
            self.request_expiry(&mut pipeline, key);
        }

        // The reply to MGET comes first, followed by the expiry time of each key.
        let mut replies = self.connection.run_all(&pipeline)?.into_iter();
        let mut values = parse_reply::<Vec<Value>>(replies.next()).unwrap_or_default().into_iter();
        let now = self.writer.now_millis();

        for mut key in keys {
            let value = values.next();
            let exists = self.set_expiry(&mut key, replies.next(), now);
            match (value, exists) {
                (Some(Value::BulkString(value)), Ok(true)) => self.copy_string(&key, &value)?,
                _ => others.push(key),
            }
        }
        Ok(())
    }

    /// Copies keys of any type.
    fn copy_others(&mut self, keys: &[RedisKey]) -> anyhow::Result<()> {
        let mut fetched = self.fetch_others(keys)?;
        self.add_field_deadlines(&mut fetched)?;

        for (key, value) in fetched {
            self.copy_value(&key, value)?;
        }
        Ok(())
    }

    /// Fetches the expiry time of each key, and its string value or the first page of its elements.
    fn fetch_others(&mut self, keys: &[RedisKey]) -> anyhow::Result<Vec<(RedisKey, Fetched)>> {
        let types = self.run_for_each_key("TYPE", keys)?;

        let mut readable = Vec::new();
        let mut pipeline = pipe();
        for (key, reply) in keys.iter().zip(types) {
            let Some(key_type) = self.importable_type(key, reply)? else { continue };
            match key_type {
                KeyType::String => pipeline.cmd("GET").arg(&key.name),
                KeyType::Collection(kind) => {
                    pipeline.add_command(collections::first_request(key, kind))
                }
            };
            self.request_expiry(&mut pipeline, key);
            readable.push((key.clone(), key_type));
        }

        let mut replies = self.connection.run_all(&pipeline)?.into_iter();
        let now = self.writer.now_millis();

        let mut fetched = Vec::new();
        for (mut key, key_type) in readable {
            let value = parse_reply(replies.next());
            let exists = self.set_expiry(&mut key, replies.next(), now);
            let value = match (exists, value) {
                (Err(error), _) | (_, Err(error)) => Fetched::Unreadable(error),
                (Ok(true), Ok(value)) => Fetched::parse(key_type, value),
                (Ok(false), Ok(_)) => Fetched::Vanished,
            };
            fetched.push((key, value));
        }
        Ok(fetched)
    }

    /// Adds the deadlines to the first pages of all hashes, with one pipeline.
    fn add_field_deadlines(&mut self, fetched: &mut [(RedisKey, Fetched)]) -> anyhow::Result<()> {
        let mut pipeline = pipe();
        let mut requested = Vec::new();
        for (key, value) in fetched {
            if let Fetched::Collection(_, first_page) = value
                && let Ok(page) = first_page
                && let Some(command) = self.field_deadlines.request(&key.name, &page.elements)
            {
                pipeline.add_command(command);
                requested.push(first_page);
            }
        }

        let mut replies = self.connection.run_all(&pipeline)?.into_iter();
        let now = self.writer.now_millis();

        for first_page in requested {
            let reply = replies.next();
            if let Ok(page) = first_page
                && let Err(error) = self.field_deadlines.apply(&mut page.elements, reply, now)
            {
                *first_page = Err(error);
            }
        }
        Ok(())
    }

    /// Interprets the reply to TYPE. Returns `None` if the key no longer exists, or after reporting
    /// why it cannot be imported.
    fn importable_type(&mut self, key: &RedisKey, reply: Value) -> anyhow::Result<Option<KeyType>> {
        let name: String = match parse_reply(Some(reply)) {
            Ok(name) => name,
            Err(error) => {
                self.report_unreadable(key, &error)?;
                return Ok(None);
            }
        };

        match (name.as_str(), CollectionKind::from_name(&name)) {
            ("string", _) => Ok(Some(KeyType::String)),
            ("none", _) => Ok(None),
            (_, Some(kind)) => Ok(Some(KeyType::Collection(kind))),
            (_, None) => {
                let reason = format!("has the type {name}, which kvstore does not support");
                self.writer.unsupported(key, &reason)?;
                Ok(None)
            }
        }
    }

    fn copy_value(&mut self, key: &RedisKey, value: Fetched) -> anyhow::Result<()> {
        match value {
            Fetched::String(value) => self.copy_string(key, &value),
            Fetched::Vanished => self.writer.push(ParsedLine::Blank),
            Fetched::Unreadable(error) => self.report_unreadable(key, &error),
            Fetched::Collection(kind, first_page) => {
                let copy = CollectionCopy {
                    connection: self.connection,
                    writer: self.writer,
                    key,
                    kind,
                    field_deadlines: self.field_deadlines,
                };
                let bytes = copy.run(first_page)?;
                self.bytes_read.fetch_add(bytes, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn copy_string(&mut self, key: &RedisKey, value: &[u8]) -> anyhow::Result<()> {
        self.bytes_read.fetch_add((key.name.len() + value.len()) as u64, Ordering::Relaxed);
        self.writer.string(key, value)
    }

    fn report_unreadable(&mut self, key: &RedisKey, error: &str) -> anyhow::Result<()> {
        self.writer.invalid(key, &format!("cannot be read: {error}"))
    }

    /// Runs a command for each key in one pipeline, and returns the replies.
    fn run_for_each_key(&mut self, command: &str, keys: &[RedisKey]) -> anyhow::Result<Vec<Value>> {
        let mut pipeline = Pipeline::with_capacity(keys.len());
        for key in keys {
            pipeline.cmd(command).arg(&key.name);
        }
        self.connection.run_all(&pipeline)
    }

    fn request_expiry(&self, pipeline: &mut Pipeline, key: &RedisKey) {
        let command = if self.copies_expiry_times { "PEXPIRETIME" } else { "PTTL" };
        pipeline.cmd(command).arg(&key.name);
    }

    /// Applies the reply to [`Self::request_expiry`], and returns whether the key still exists.
    fn set_expiry(
        &self,
        key: &mut RedisKey,
        reply: Option<Value>,
        now: i64,
    ) -> Result<bool, String> {
        let millis: i64 = parse_reply(reply)?;
        // PEXPIRETIME returns a Unix time, whereas the time of PTTL is relative to now.
        let base = if self.copies_expiry_times { 0 } else { now };
        key.expires_at_millis = (millis >= 0).then(|| base.saturating_add(millis));
        Ok(millis >= NO_EXPIRY)
    }
}
