//! Asks a running Redis server when the fields of a hash or the members of a set expire.
//!
//! A *deadline* is the time at which a field expires, in Unix milliseconds. For each page of
//! elements, the caller sends the command from `request` and passes the reply to `apply`.

use kvstore_types::CollectionKind;
use redis::{Cmd, Value, cmd};

use super::{
    connection::{RedisConnection, parse_reply},
    expiry_mode::{ExpiryMode, ExpiryReply},
    page::PageError,
    server_info::ServerInfo,
    visitor::RedisElement,
};

const MEMBER_COMMAND: &str = "SPEXPIRETIME";

/// Builds the requests for the deadlines of fields, and interprets their replies.
pub(super) struct FieldDeadlines {
    has_field_ttls: bool,
    has_member_ttls: bool,
    expiry_mode: ExpiryMode,
}

impl FieldDeadlines {
    /// The import asks for deadlines whenever the server supports them, because an element can get one at
    /// any time. It also asks if INFO counts some although the command has been renamed.
    pub(super) fn detect(
        connection: &mut RedisConnection,
        info: &ServerInfo,
        expiry_mode: ExpiryMode,
    ) -> anyhow::Result<Self> {
        let has_field_ttls = connection.has_command("HPTTL")?
            || info.exact_keyspace().is_some_and(reports_field_ttls);
        // A kvstore server would log the unknown command.
        let has_member_ttls = !info.is_kvstore() && connection.has_command(MEMBER_COMMAND)?;
        Ok(Self { has_field_ttls, has_member_ttls, expiry_mode })
    }

    /// Returns the command for a page of elements, or `None` if none of them can have a TTL.
    pub(super) fn request(
        &self,
        key: &[u8],
        kind: CollectionKind,
        elements: &[RedisElement],
    ) -> Option<Cmd> {
        let (name, keyword) = match kind {
            _ if elements.is_empty() => return None,
            CollectionKind::Hash if self.has_field_ttls => {
                (self.expiry_mode.field_command(), "FIELDS")
            }
            CollectionKind::Set if self.has_member_ttls => (MEMBER_COMMAND, "MEMBERS"),
            _ => return None,
        };

        let mut command = cmd(name);
        command.arg(key).arg(keyword).arg(elements.len());
        for element in elements {
            if let RedisElement::Field(name, _) | RedisElement::Member(name) = element {
                command.arg(name);
            }
        }
        Some(command)
    }

    /// Applies the reply to [`Self::request`]. It removes the fields that no longer exist, because
    /// they may have expired. Fails if a member of a set has a TTL.
    pub(super) fn apply(
        &self,
        elements: &mut Vec<RedisElement>,
        reply: Option<Value>,
        now_millis: i64,
    ) -> Result<(), PageError> {
        let times: Vec<i64> = parse_reply(reply)?;
        // Some servers reply with an empty array if the key no longer exists.
        if !times.is_empty() && times.len() != elements.len() {
            return Err(PageError::Rejected("the reply has an unexpected length".into()));
        }

        for (element, time) in std::mem::take(elements).into_iter().zip(times) {
            match self.expiry_mode.interpret(time, now_millis) {
                ExpiryReply::At(deadline) => {
                    let RedisElement::Field(field, value) = element else {
                        return Err(PageError::MemberTtls);
                    };
                    elements.push(RedisElement::ExpiringField(field, value, deadline));
                }
                ExpiryReply::Never => elements.push(element),
                ExpiryReply::Missing => {}
            }
        }
        Ok(())
    }
}

/// Redis counts such keys as `subexpiry`, and Valkey as `keys_with_volatile_items`.
fn reports_field_ttls(keyspace: &str) -> bool {
    let mut counters = keyspace.split([',', '\r', '\n']).filter_map(|field| field.split_once('='));
    counters.any(|(name, count)| {
        matches!(name, "subexpiry" | "keys_with_volatile_items") && count != "0"
    })
}
