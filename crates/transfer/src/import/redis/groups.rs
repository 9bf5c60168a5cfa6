//! Reads the consumer groups and the last ID of a stream from a running Redis server. Tracking does not
//! report their changes, so an import reads them once more at its end.

use std::collections::HashMap;

use anyhow::Context;
use kvstore_types::{GroupRecord, escape};
use redis::{Cmd, FromRedisValue, Value, cmd};

use super::{
    connection::{RedisConnection, check_key_error, parse_reply},
    fingerprint::GroupsDigest,
    page::parse_id,
    visitor::{CollectionTrailer, RedisKey},
    writer::describe,
};

type InfoFields = HashMap<String, Value>;
type RecordReceiver<'a> = &'a mut dyn FnMut(GroupRecord) -> anyhow::Result<()>;

pub(super) enum StreamReading {
    Complete(CollectionTrailer),
    Vanished,
    /// Redis has replied with this error, which concerns only this key.
    Interrupted(String),
}

/// Ends the reading of a stream.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct RejectedCommand(String);

pub(super) fn read_groups(
    connection: &mut RedisConnection,
    key: &RedisKey,
    receive: RecordReceiver<'_>,
) -> anyhow::Result<StreamReading> {
    let RejectedCommand(error) = match (GroupCopy { connection, receive, key: &key.name }).copy() {
        Ok(trailer) => return Ok(StreamReading::Complete(trailer)),
        Err(error) => error.downcast()?,
    };
    if error.starts_with("ERR no such key") {
        return Ok(StreamReading::Vanished);
    }

    let failure = || describe(key.database, &key.name, "has consumer groups that cannot be read");
    check_key_error(&error).with_context(failure)?;
    Ok(StreamReading::Interrupted(error))
}

/// Returns whether a stream of the selected database differs from an earlier reading. Tracking reports a
/// stream that has vanished.
pub(super) fn have_groups_changed(
    connection: &mut RedisConnection,
    key: &RedisKey,
    earlier: GroupsDigest,
) -> anyhow::Result<bool> {
    let mut digest = GroupsDigest::default();
    let reading = read_groups(connection, key, &mut |record| {
        digest.add_record(&record);
        Ok(())
    })?;

    Ok(match reading {
        StreamReading::Complete(trailer) => {
            digest.add_trailer(trailer);
            digest != earlier
        }
        StreamReading::Vanished => false,
        StreamReading::Interrupted(_) => true,
    })
}

struct GroupCopy<'a, 'r> {
    connection: &'a mut RedisConnection,
    receive: RecordReceiver<'r>,
    /// The name of the stream.
    key: &'a [u8],
}

impl GroupCopy<'_, '_> {
    /// Redis 6 lacks the fields that are optional here.
    fn copy(&mut self) -> anyhow::Result<CollectionTrailer> {
        let mut stream: InfoFields = self.run(cmd("XINFO").arg("STREAM").arg(self.key))?;
        let last_id: String = take_field(&mut stream, "last-generated-id")?;
        let last_id = parse_id(&last_id).context("a stream has an invalid last ID")?;
        let trailer = CollectionTrailer { last_id: Some(last_id) };

        if take_field::<u64>(&mut stream, "groups")? == 0 {
            return Ok(trailer);
        }
        if let Some(entries_added) = take_number(&mut stream, "entries-added") {
            let max_deleted_entry_id = take_field(&mut stream, "max-deleted-entry-id")?;
            (self.receive)(GroupRecord::Stream { entries_added, max_deleted_entry_id })?;
        }

        let groups: Vec<InfoFields> = self.run(cmd("XINFO").arg("GROUPS").arg(self.key))?;
        for group in groups {
            self.copy_group(group)?;
        }
        Ok(trailer)
    }

    /// Copies one group, given its part of the reply to `XINFO GROUPS`.
    fn copy_group(&mut self, mut fields: InfoFields) -> anyhow::Result<()> {
        let group: Vec<u8> = take_field(&mut fields, "name")?;
        let last_delivered_id = take_field(&mut fields, "last-delivered-id")?;
        let entries_read = take_number(&mut fields, "entries-read");
        (self.receive)(GroupRecord::Group { name: text(&group), last_delivered_id, entries_read })?;

        self.copy_consumers(&group)?;
        self.copy_pending_entries(&group)
    }

    fn copy_consumers(&mut self, group: &[u8]) -> anyhow::Result<()> {
        let consumers: Vec<InfoFields> =
            self.run(cmd("XINFO").arg("CONSUMERS").arg(self.key).arg(group))?;

        for mut fields in consumers {
            let name: Vec<u8> = take_field(&mut fields, "name")?;
            let idle = take_number(&mut fields, "idle").unwrap_or(0);
            let inactive = take_number(&mut fields, "inactive");

            (self.receive)(GroupRecord::Consumer {
                group: text(group),
                name: text(&name),
                seen_time: millis_ago(idle),
                active_time: inactive.map(millis_ago),
            })?;
        }
        Ok(())
    }

    fn copy_pending_entries(&mut self, group: &[u8]) -> anyhow::Result<()> {
        let count = self.connection.reply_size.pending_entries_per_page();
        let mut start = Some("-".to_owned());

        while let Some(from) = start {
            let mut command = cmd("XPENDING");
            command.arg(self.key).arg(group).arg(from).arg("+").arg(count + 1);
            let mut page: Vec<(String, Vec<u8>, i64, u64)> = self.run(&command)?;

            // The additional entry starts the next page, because exclusive ranges need Redis 6.2.
            start = if page.len() > count { page.pop().map(|(id, ..)| id) } else { None };

            for (id, consumer, idle, deliveries) in page {
                // An entry that `XNACK` has released has an empty consumer and the idle time -1. As in
                // an RDB file, it gets the time 0, so that it can be claimed at once.
                (self.receive)(GroupRecord::Pending {
                    group: text(group),
                    consumer: text(&consumer),
                    id,
                    delivery_time: u64::try_from(idle).map_or(0, millis_ago),
                    deliveries,
                })?;
            }
        }
        Ok(())
    }

    fn run<T: FromRedisValue>(&mut self, command: &Cmd) -> anyhow::Result<T> {
        Ok(self.connection.run(command)?.map_err(RejectedCommand)?)
    }
}

/// Removes a required field from a reply.
fn take_field<T: FromRedisValue>(fields: &mut InfoFields, name: &str) -> anyhow::Result<T> {
    Ok(parse_reply(fields.remove(name)).map_err(RejectedCommand)?)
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
