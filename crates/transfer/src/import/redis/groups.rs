//! Copies the consumer groups of a stream from a running Redis server.

use std::collections::HashMap;

use anyhow::anyhow;
use kvstore_types::{GroupRecord, escape};
use redis::{Value, cmd};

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
    let text = |name: &[u8]| escape::to_text(name).into_owned();
    let failed =
        |cause: String| anyhow!("cannot read the consumer groups of {:?}: {cause}", text(key));
    let number = |fields: &mut InfoFields, name| {
        parse_reply::<i64>(fields.remove(name)).ok().and_then(|number| u64::try_from(number).ok())
    };
    let ago = |idle| jiff::Timestamp::now().as_millisecond().unsigned_abs().saturating_sub(idle);
    if let Some(entries_added) = number(&mut stream, "entries-added") {
        let max_deleted_entry_id =
            parse_reply(stream.remove("max-deleted-entry-id")).map_err(failed)?;
        visitor.group_record(GroupRecord::Stream { entries_added, max_deleted_entry_id })?;
    }
    for mut fields in
        connection.run::<Vec<InfoFields>>(cmd("XINFO").arg("GROUPS").arg(key))?.map_err(failed)?
    {
        let group: Vec<u8> = parse_reply(fields.remove("name")).map_err(failed)?;
        visitor.group_record(GroupRecord::Group {
            name: text(&group),
            last_delivered_id: parse_reply(fields.remove("last-delivered-id")).map_err(failed)?,
            entries_read: number(&mut fields, "entries-read"),
        })?;
        for mut fields in connection
            .run::<Vec<InfoFields>>(cmd("XINFO").arg("CONSUMERS").arg(key).arg(&group))?
            .map_err(failed)?
        {
            visitor.group_record(GroupRecord::Consumer {
                group: text(&group),
                name: text(&parse_reply::<Vec<u8>>(fields.remove("name")).map_err(failed)?),
                seen_time: ago(number(&mut fields, "idle").unwrap_or(0)),
                active_time: number(&mut fields, "inactive").map(ago),
            })?;
        }
        // Pages overlap by one entry, because exclusive ranges need Redis 6.2.
        let mut start = Some("-".to_owned());

        while let Some(from) = start {
            let page: Vec<(String, Vec<u8>, u64, u64)> = connection
                .run(cmd("XPENDING").arg(key).arg(&group).arg((
                    from,
                    "+",
                    REDIS_PAGE_ELEMENTS_MAX,
                )))?
                .map_err(failed)?;
            start = page.get(REDIS_PAGE_ELEMENTS_MAX - 1).map(|(id, ..)| id.clone());

            for (id, consumer, idle, deliveries) in page {
                let (group, consumer, delivery_time) = (text(&group), text(&consumer), ago(idle));
                visitor.group_record(GroupRecord::Pending {
                    group,
                    consumer,
                    id,
                    delivery_time,
                    deliveries,
                })?;
            }
        }
    }
    Ok(())
}
