//! Asks a running Redis server when the fields of a hash expire.
//!
//! The import asks even if INFO reports no field TTLs, because a field can get one at any time.

use redis::{Cmd, Value, cmd};

use super::{connection::parse_reply, visitor::RedisElement};

/// The reply for a field without a TTL. The reply for a missing field is lower.
const NO_EXPIRY: i64 = -1;

/// What is known about the field TTLs of a server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldTtlUse {
    /// INFO has counted hashes with field TTLs.
    Reported,
    /// INFO has counted none.
    NotReported,
    /// INFO is not available, or its counts can be outdated.
    Unknown,
    /// The server does not have the commands.
    Unsupported,
}

/// Builds the requests for the deadlines of fields, and interprets their replies.
pub(super) struct FieldDeadlines {
    usage: FieldTtlUse,
    /// Whether expiry times are copied as they are. Otherwise, the remaining TTLs are copied.
    copies_expiry_times: bool,
}

impl FieldDeadlines {
    /// `keyspace` is that section of INFO, if its counts are exact. It has the number of hashes
    /// with field TTLs as `subexpiry` in Redis and as `keys_with_volatile_items` in Valkey.
    pub(super) fn new(keyspace: Option<&str>, copies_expiry_times: bool) -> Self {
        let usage = match keyspace {
            Some(keyspace) if reports_field_ttls(keyspace) => FieldTtlUse::Reported,
            Some(_) => FieldTtlUse::NotReported,
            None => FieldTtlUse::Unknown,
        };
        Self { usage, copies_expiry_times }
    }

    const fn command_name(&self) -> &'static str {
        if self.copies_expiry_times { "HPEXPIRETIME" } else { "HPTTL" }
    }

    /// Returns the command for a page of elements, or `None` if none of them can have a TTL.
    pub(super) fn request(&self, key: &[u8], elements: &[RedisElement]) -> Option<Cmd> {
        let is_hash = matches!(elements.first(), Some(RedisElement::Field(..)));
        if !is_hash || self.usage == FieldTtlUse::Unsupported {
            return None;
        }

        let mut command = cmd(self.command_name());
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
        &mut self,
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

        let base = if self.copies_expiry_times { 0 } else { now_millis };
        for (element, time) in std::mem::take(elements).into_iter().zip(times) {
            match element {
                RedisElement::Field(field, value) if time >= 0 => {
                    let deadline = base.saturating_add(time);
                    elements.push(RedisElement::ExpiringField(field, value, deadline));
                }
                element if time == NO_EXPIRY => elements.push(element),
                _ => {}
            }
        }
        Ok(())
    }

    /// Accepts an error if the server is known to have no field TTLs.
    fn tolerate(&mut self, error: &str) -> Result<(), String> {
        if self.usage != FieldTtlUse::Reported && error.contains("unknown command") {
            self.usage = FieldTtlUse::Unsupported;
        }

        match self.usage {
            FieldTtlUse::NotReported | FieldTtlUse::Unsupported => Ok(()),
            FieldTtlUse::Reported | FieldTtlUse::Unknown => Err(format!(
                "its fields may have TTLs, but {} failed ({}); allow the Redis user to run that \
                 command, or import an RDB file",
                self.command_name(),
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
