//! Asks a running Redis server when the fields of a hash expire.
//!
//! A *deadline* is the time at which a field expires, in Unix milliseconds. For each page of
//! fields, the caller sends the command from `request` and passes the reply to `apply`.
//!
//! The import asks even if INFO reports no field TTLs, because a field can get one at any time. In
//! that case, however, a failed request is tolerated and the fields are copied without TTLs.

use redis::{Cmd, Value, cmd};

use super::{
    connection::{RedisConnection, parse_reply},
    expiry_mode::{ExpiryMode, ExpiryReply},
    visitor::RedisElement,
};

/// Whether the hashes of a server can have field TTLs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldTtlUse {
    /// Some hashes may have field TTLs.
    Possible,
    /// INFO has counted no hashes with field TTLs, so the import also works if the Redis user may
    /// not run the command that reads them.
    NotReported,
    /// The server does not have the commands.
    Unsupported,
}

/// Builds the requests for the deadlines of fields, and interprets their replies.
pub(super) struct FieldDeadlines {
    usage: FieldTtlUse,
    expiry_mode: ExpiryMode,
}

impl FieldDeadlines {
    /// `keyspace` is that section of INFO, if its counts are exact. It has the number of hashes
    /// with field TTLs as `subexpiry` in Redis and as `keys_with_volatile_items` in Valkey.
    pub(super) fn detect(
        connection: &mut RedisConnection,
        keyspace: Option<&str>,
        expiry_mode: ExpiryMode,
    ) -> anyhow::Result<Self> {
        // Send no arguments, because the error for an unknown command repeats them, and binary data
        // in an error breaks the connection.
        let error = connection.run::<Value>(&cmd("HPTTL"))?.err().unwrap_or_default();
        let has_command =
            error.contains("wrong number of arguments") || error.starts_with("NOPERM");

        let usage = if keyspace.is_some_and(reports_field_ttls) {
            FieldTtlUse::Possible
        } else if !has_command {
            FieldTtlUse::Unsupported
        } else if keyspace.is_some() {
            FieldTtlUse::NotReported
        } else {
            // Without exact counts, field TTLs cannot be ruled out.
            FieldTtlUse::Possible
        };
        Ok(Self { usage, expiry_mode })
    }

    /// Returns the command for a page of elements, or `None` if none of them can have a TTL.
    pub(super) fn request(&self, key: &[u8], elements: &[RedisElement]) -> Option<Cmd> {
        let is_hash = matches!(elements.first(), Some(RedisElement::Field(..)));
        if !is_hash || self.usage == FieldTtlUse::Unsupported {
            return None;
        }

        let mut command = cmd(self.expiry_mode.field_command());
        command.arg(key).arg("FIELDS").arg(elements.len());
        for element in elements {
            if let RedisElement::Field(field, _) = element {
                command.arg(field);
            }
        }
        Some(command)
    }

    /// Applies the reply to [`Self::request`]. It removes the fields that no longer exist, because
    /// they may have expired. Fails if any field may have a TTL that cannot be read.
    pub(super) fn apply(
        &self,
        elements: &mut Vec<RedisElement>,
        reply: Option<Value>,
        now_millis: i64,
    ) -> Result<(), String> {
        let times: Vec<i64> = match parse_reply(reply) {
            Ok(times) => times,
            Err(error) => return self.tolerate(&error),
        };
        // Some servers reply with an empty array if the key no longer exists.
        if !times.is_empty() && times.len() != elements.len() {
            return self.tolerate("the reply has an unexpected length");
        }

        for (element, time) in std::mem::take(elements).into_iter().zip(times) {
            match self.expiry_mode.interpret(time, now_millis) {
                ExpiryReply::At(deadline) => {
                    if let RedisElement::Field(field, value) = element {
                        elements.push(RedisElement::ExpiringField(field, value, deadline));
                    }
                }
                ExpiryReply::Never => elements.push(element),
                ExpiryReply::Missing => {}
            }
        }
        Ok(())
    }

    /// Ignores an error unless the server may have field TTLs.
    fn tolerate(&self, error: &str) -> Result<(), String> {
        match self.usage {
            FieldTtlUse::NotReported | FieldTtlUse::Unsupported => Ok(()),
            FieldTtlUse::Possible => Err(format!(
                "its fields may have TTLs, but {} failed ({}); allow the Redis user to run that \
                 command, or import an RDB file",
                self.expiry_mode.field_command(),
                error.trim_end()
            )),
        }
    }
}

fn reports_field_ttls(keyspace: &str) -> bool {
    let mut counters = keyspace.split([',', '\r', '\n']).filter_map(|field| field.split_once('='));
    counters.any(|(name, count)| {
        matches!(name, "subexpiry" | "keys_with_volatile_items") && count != "0"
    })
}
