//! Copies keys of any type from a running Redis server. It runs TYPE, and then fetches each string
//! or the first page of each collection in one pipeline.
//!
//! Redis keeps serving writes, so a key can vanish or change its type between any two commands.

use std::sync::atomic::Ordering;

use anyhow::Context;
use kvstore_types::CollectionKind;
use redis::{Value, pipe};

use super::{
    collections::CollectionCopy,
    connection::{check_key_error, parse_reply},
    key_copy::{KeyCopy, KeyPresence},
    page::{FIRST_PAGE_ELEMENTS, PageError, PageRequest, RedisPage},
    visitor::{RedisKey, RedisVisitor},
    writer::describe,
};
use crate::import::record::ParsedLine;

/// The number of collections whose first pages are fetched in one pipeline.
const COLLECTIONS_PER_FETCH: usize = 32;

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
    Collection(CollectionKind, Result<RedisPage, PageError>),
    /// The key was deleted or has expired since the scan.
    Vanished,
    /// Redis returned this error.
    Unreadable(String),
}

impl Fetched {
    fn parse(key_type: KeyType, reply: Value, count: usize) -> Self {
        match (key_type, reply) {
            (KeyType::String, Value::BulkString(value)) => Self::String(value),
            (KeyType::String, _) => Self::Vanished,
            (KeyType::Collection(kind), reply) => {
                let page = PageRequest::first(kind, count).parse_reply(reply);
                Self::Collection(kind, page.map_err(PageError::Rejected))
            }
        }
    }
}

impl KeyCopy<'_, '_> {
    pub(super) fn copy_by_type(&mut self, keys: &[RedisKey]) -> anyhow::Result<()> {
        if !self.connection.reply_size.is_reduced() {
            let mut groups = keys.chunks(COLLECTIONS_PER_FETCH);
            return groups.try_for_each(|keys| self.copy_together(keys, FIRST_PAGE_ELEMENTS));
        }

        let bytes_max = self.connection.reply_size.bytes();
        let mut group = Vec::new();
        let mut group_bytes = 0;
        for (key, bytes) in keys.iter().zip(self.memory_usage(keys)?) {
            let Some(bytes) = bytes.filter(|bytes| *bytes <= bytes_max) else {
                self.copy_together(std::slice::from_ref(key), 1)?;
                continue;
            };

            if group_bytes + bytes > bytes_max {
                self.copy_together(&std::mem::take(&mut group), FIRST_PAGE_ELEMENTS)?;
                group_bytes = 0;
            }
            group.push(key.clone());
            group_bytes += bytes;
        }
        self.copy_together(&group, FIRST_PAGE_ELEMENTS)
    }

    /// Returns the size of each key, or `None` if Redis does not tell it.
    fn memory_usage(&mut self, keys: &[RedisKey]) -> anyhow::Result<Vec<Option<usize>>> {
        let mut pipeline = pipe();
        for key in keys {
            pipeline.cmd("MEMORY").arg("USAGE").arg(&key.name);
        }

        let sizes = self.connection.run_all(&pipeline)?.into_iter().map(|reply| match reply {
            Value::Nil => Some(0),
            reply => parse_reply(Some(reply)).ok(),
        });
        Ok(sizes.collect())
    }

    /// `count` is the number of elements in the first page of each collection.
    fn copy_together(&mut self, keys: &[RedisKey], count: usize) -> anyhow::Result<()> {
        let mut fetched = self.fetch_values(keys, count)?;
        self.add_field_deadlines(&mut fetched)?;
        fetched.into_iter().try_for_each(|(key, value)| self.copy_value(&key, value))
    }

    /// Fetches the expiry time of each key, and its string value or the first page of its elements.
    fn fetch_values(
        &mut self,
        keys: &[RedisKey],
        count: usize,
    ) -> anyhow::Result<Vec<(RedisKey, Fetched)>> {
        let types = self.run_for_each_key("TYPE", keys)?;

        let mut readable = Vec::new();
        let mut pipeline = pipe();
        for (key, reply) in keys.iter().zip(types) {
            let Some(key_type) = self.importable_type(key, reply)? else { continue };
            match key_type {
                KeyType::String => pipeline.cmd("GET").arg(&key.name),
                KeyType::Collection(kind) => {
                    pipeline.add_command(PageRequest::first(kind, count).command(key))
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
            let presence = self.set_expiry(&mut key, replies.next(), now);
            let value = match (presence, value) {
                (Err(error), _) | (_, Err(error)) => Fetched::Unreadable(error),
                (Ok(KeyPresence::Exists), Ok(value)) => Fetched::parse(key_type, value, count),
                (Ok(KeyPresence::Vanished), Ok(_)) => Fetched::Vanished,
            };
            fetched.push((key, value));
        }
        Ok(fetched)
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

        if name == "none" {
            return Ok(None);
        }
        if name == "string" {
            return Ok(Some(KeyType::String));
        }
        if let Some(kind) = CollectionKind::from_name(&name) {
            return Ok(Some(KeyType::Collection(kind)));
        }

        let reason = format!("has the type {name}, which kvstore does not support");
        self.writer.unsupported(key, &reason)?;
        Ok(None)
    }

    /// Adds the deadlines to the first pages of all hashes, with one pipeline.
    fn add_field_deadlines(&mut self, fetched: &mut [(RedisKey, Fetched)]) -> anyhow::Result<()> {
        let mut pipeline = pipe();
        let mut requested = Vec::new();
        for (key, value) in fetched {
            if let Fetched::Collection(kind, first_page) = value
                && let Ok(page) = first_page
                && let Some(command) =
                    self.field_deadlines.request(&key.name, *kind, &page.elements)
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
                    bytes_read: 0,
                };
                let bytes = copy.run(first_page)?;
                self.bytes_read.fetch_add(bytes, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    fn report_unreadable(&mut self, key: &RedisKey, error: &str) -> anyhow::Result<()> {
        check_key_error(error)
            .with_context(|| describe(key.database, &key.name, "cannot be read"))?;
        self.writer.invalid(key, &format!("cannot be read: {error}"))
    }
}
