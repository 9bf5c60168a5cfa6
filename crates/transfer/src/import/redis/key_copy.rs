//! The state and the requests that are shared by the two ways to copy keys from a running Redis
//! server: strings in bulk, and keys of any type.

use std::sync::atomic::{AtomicU64, Ordering};

use redis::{Pipeline, Value};

use super::{
    connection::{RedisConnection, parse_reply},
    expiry_mode::{ExpiryMode, ExpiryReply},
    field_deadlines::FieldDeadlines,
    visitor::{RedisKey, RedisVisitor},
    writer::RedisWriter,
};

pub(super) struct KeyCopy<'a, 'w> {
    pub(super) connection: &'a mut RedisConnection,
    pub(super) writer: &'a mut RedisWriter<'w>,
    /// The total size of the keys and values fetched so far.
    pub(super) bytes_read: &'a AtomicU64,
    pub(super) expiry_mode: ExpiryMode,
    pub(super) field_deadlines: &'a FieldDeadlines,
}

#[derive(PartialEq, Eq)]
pub(super) enum KeyPresence {
    Exists,
    /// The key was deleted or has expired since the scan.
    Vanished,
}

impl KeyCopy<'_, '_> {
    /// Runs a command for each key in one pipeline, and returns the replies.
    pub(super) fn run_for_each_key(
        &mut self,
        command: &str,
        keys: &[RedisKey],
    ) -> anyhow::Result<Vec<Value>> {
        let mut pipeline = Pipeline::with_capacity(keys.len());
        for key in keys {
            pipeline.cmd(command).arg(&key.name);
        }
        self.connection.run_all(&pipeline)
    }

    pub(super) fn request_expiry(&self, pipeline: &mut Pipeline, key: &RedisKey) {
        pipeline.cmd(self.expiry_mode.key_command()).arg(&key.name);
    }

    /// Sets the expiry time of a key from the reply to [`Self::request_expiry`].
    pub(super) fn set_expiry(
        &self,
        key: &mut RedisKey,
        reply: Option<Value>,
        now_millis: i64,
    ) -> Result<KeyPresence, String> {
        key.expires_at_millis = match self.expiry_mode.interpret(parse_reply(reply)?, now_millis) {
            ExpiryReply::At(deadline) => Some(deadline),
            ExpiryReply::Never => None,
            ExpiryReply::Missing => return Ok(KeyPresence::Vanished),
        };
        Ok(KeyPresence::Exists)
    }

    pub(super) fn copy_string(&mut self, key: &RedisKey, value: &[u8]) -> anyhow::Result<()> {
        self.bytes_read.fetch_add((key.name.len() + value.len()) as u64, Ordering::Relaxed);
        self.writer.string(key, value)
    }
}
