//! Copies the strings among one page of scanned keys from a running Redis server, with MGET.

use redis::{Pipeline, Value};

use super::{
    connection::parse_reply,
    key_copy::{KeyCopy, KeyPresence},
    visitor::{RedisKey, RedisVisitor},
};
use crate::limits::IMPORT_LINE_BYTES_MAX;

impl KeyCopy<'_, '_> {
    /// Copies the keys that hold strings, and returns the keys that still need to be copied. It
    /// runs STRLEN first, so that it can limit the size of each MGET reply.
    pub(super) fn copy_strings(&mut self, keys: Vec<RedisKey>) -> anyhow::Result<Vec<RedisKey>> {
        let lengths = self.run_for_each_key("STRLEN", &keys)?;
        let mut uncopied = Vec::new();
        let mut strings = Vec::new();
        let mut string_bytes = 0;

        for (key, length) in keys.into_iter().zip(lengths) {
            // STRLEN returns an error for a key of any other type.
            let Value::Int(length) = length else {
                uncopied.push(key);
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

            if string_bytes + length > self.connection.reply_size.bytes() {
                uncopied.extend(self.copy_with_mget(std::mem::take(&mut strings))?);
                string_bytes = 0;
            }
            string_bytes += length;
            strings.push(key);
        }

        uncopied.extend(self.copy_with_mget(strings)?);
        Ok(uncopied)
    }

    /// Copies strings with one MGET, and returns the keys for which it got no value. These are all
    /// keys if MGET fails, as it does in a cluster when the keys are in different slots.
    fn copy_with_mget(&mut self, keys: Vec<RedisKey>) -> anyhow::Result<Vec<RedisKey>> {
        if keys.is_empty() {
            return Ok(Vec::new());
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

        let mut uncopied = Vec::new();
        for mut key in keys {
            let presence = self.set_expiry(&mut key, replies.next(), now);
            if let Some(Value::BulkString(value)) = values.next()
                && presence == Ok(KeyPresence::Exists)
            {
                self.copy_string(&key, &value)?;
            } else {
                uncopied.push(key);
            }
        }
        Ok(uncopied)
    }
}
