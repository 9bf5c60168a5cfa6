//! Copies the consumer groups of a stream from a running Redis server.

use std::collections::HashMap;

use anyhow::anyhow;
use kvstore_types::{GroupRecord, escape};
use redis::{Cmd, FromRedisValue, Value, cmd};

use super::{
    connection::{RedisConnection, parse_reply},
    visitor::RedisVisitor,
};
use crate::limits::REDIS_PAGE_ELEMENTS_MAX;

type InfoFields = HashMap<String, Value>;

/// `stream` is the reply to `XINFO STREAM`. Redis 6 lacks the fields that are optional here.
pub(super) fn copy_groups(
    connection: &mut RedisConnection,
    visitor: &mut dyn RedisVisitor,
    key: &[u8],
    mut stream: InfoFields,
) -> anyhow::Result<()> {
    let mut copy = GroupCopy { connection, visitor, key };

    if let Some(entries_added) = take_number(&mut stream, "entries-added") {
        let max_deleted_entry_id = copy.take_field(&mut stream, "max-deleted-entry-id")?;
        copy.visitor.group_record(GroupRecord::Stream { entries_added, max_deleted_entry_id })?;
    }

    let groups: Vec<InfoFields> = copy.run(cmd("XINFO").arg("GROUPS").arg(key))?;
    for group in groups {
        copy.copy_group(group)?;
    }
    Ok(())
}

struct GroupCopy<'a> {
    connection: &'a mut RedisConnection,
    visitor: &'a mut dyn RedisVisitor,
    /// The name of the stream.
    key: &'a [u8],
}

impl GroupCopy<'_> {
    /// Copies one group, given its part of the reply to `XINFO GROUPS`.
    fn copy_group(&mut self, mut fields: InfoFields) -> anyhow::Result<()> {
        let group: Vec<u8> = self.take_field(&mut fields, "name")?;
        let last_delivered_id = self.take_field(&mut fields, "last-delivered-id")?;
        let entries_read = take_number(&mut fields, "entries-read");
        self.visitor.group_record(GroupRecord::Group {
            name: text(&group),
            last_delivered_id,
            entries_read,
        })?;

        self.copy_consumers(&group)?;
        self.copy_pending_entries(&group)
    }

    fn copy_consumers(&mut self, group: &[u8]) -> anyhow::Result<()> {
        let consumers: Vec<InfoFields> =
            self.run(cmd("XINFO").arg("CONSUMERS").arg(self.key).arg(group))?;

        for mut fields in consumers {
            let name: Vec<u8> = self.take_field(&mut fields, "name")?;
            let idle = take_number(&mut fields, "idle").unwrap_or(0);
            let inactive = take_number(&mut fields, "inactive");

            self.visitor.group_record(GroupRecord::Consumer {
                group: text(group),
                name: text(&name),
                seen_time: millis_ago(idle),
                active_time: inactive.map(millis_ago),
            })?;
        }
        Ok(())
    }

    fn copy_pending_entries(&mut self, group: &[u8]) -> anyhow::Result<()> {
        let mut start = Some("-".to_owned());

        while let Some(from) = start {
            let mut command = cmd("XPENDING");
            command.arg(self.key).arg(group).arg(from).arg("+").arg(REDIS_PAGE_ELEMENTS_MAX);
            let page: Vec<(String, Vec<u8>, u64, u64)> = self.run(&command)?;

            // The next page starts at the last entry of a full page. Pages overlap by that entry,
            // because exclusive ranges need Redis 6.2.
            let last_of_full_page = page.get(REDIS_PAGE_ELEMENTS_MAX - 1);
            start = last_of_full_page.map(|(id, ..)| id.clone());

            for (id, consumer, idle, deliveries) in page {
                self.visitor.group_record(GroupRecord::Pending {
                    group: text(group),
                    consumer: text(&consumer),
                    id,
                    delivery_time: millis_ago(idle),
                    deliveries,
                })?;
            }
        }
        Ok(())
    }

    fn run<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<T> {
        self.connection.run(command)?.map_err(|cause| self.error(&cause))
    }

    /// Removes a required field from a reply.
    fn take_field<T: FromRedisValue>(
        &self,
        fields: &mut InfoFields,
        name: &str,
    ) -> anyhow::Result<T> {
        parse_reply(fields.remove(name)).map_err(|cause| self.error(&cause))
    }

    fn error(&self, cause: &str) -> anyhow::Error {
        anyhow!("cannot read the consumer groups of {:?}: {cause}", text(self.key))
    }
}

/// Removes an optional field from a reply. Returns `None` unless it is a non-negative integer.
fn take_number(fields: &mut InfoFields, name: &str) -> Option<u64> {
    let number: i64 = parse_reply(fields.remove(name)).ok()?;
    u64::try_from(number).ok()
}

fn text(name: &[u8]) -> String {
    escape::to_text(name).into_owned()
}

/// Returns the Unix timestamp, in milliseconds, of the moment that was `elapsed` milliseconds ago.
fn millis_ago(elapsed: u64) -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs().saturating_sub(elapsed)
}
