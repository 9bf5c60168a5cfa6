//! Writes the Redis commands that restore the consumer groups of a stream.

use kvstore_types::{GroupRecord, escape};

use super::encoding::write_command;

/// The `ENTRIESREAD` argument for a consumer group whose number of read entries is unknown.
const ENTRIES_READ_UNKNOWN: i128 = -1;

pub(super) fn write_group_record(
    key: &[u8],
    last_id: &str,
    record: &GroupRecord,
    out: &mut Vec<u8>,
) {
    let Some(GroupCommand { command, names, trailing_arguments }) =
        GroupCommand::from_record(record, last_id)
    else {
        return;
    };
    let names: Vec<_> = names.into_iter().map(escape::to_bytes).collect();

    let mut arguments: Vec<_> = command.split_whitespace().map(str::as_bytes).collect();
    arguments.push(key);
    arguments.extend(names.iter().map(Vec::as_slice));
    arguments.extend(trailing_arguments.split_whitespace().map(str::as_bytes));
    write_command(&arguments, out);
}

/// A command that restores one [`GroupRecord`]. The key of the stream follows `command`.
struct GroupCommand<'a> {
    command: &'static str,
    /// The escaped names of the group and the consumer, which may contain spaces.
    names: Vec<&'a str>,
    /// The remaining arguments, separated by spaces.
    trailing_arguments: String,
}

impl<'a> GroupCommand<'a> {
    /// Returns `None` for an unknown type of record.
    fn from_record(record: &'a GroupRecord, last_id: &str) -> Option<Self> {
        Some(match record {
            GroupRecord::Stream { entries_added: added, max_deleted_entry_id: deleted } => Self {
                command: "XSETID",
                names: vec![],
                trailing_arguments: format!(
                    "{last_id} ENTRIESADDED {added} MAXDELETEDID {deleted}"
                ),
            },
            GroupRecord::Group { name, last_delivered_id: id, entries_read } => Self {
                command: "XGROUP CREATE",
                names: vec![name],
                trailing_arguments: format!(
                    "{id} ENTRIESREAD {}",
                    entries_read.map_or(ENTRIES_READ_UNKNOWN, i128::from)
                ),
            },
            GroupRecord::Consumer { group, name, .. } => Self {
                command: "XGROUP CREATECONSUMER",
                names: vec![group, name],
                trailing_arguments: String::new(),
            },
            // With `FORCE` and a minimum idle time of 0, `XCLAIM` creates the pending entry.
            GroupRecord::Pending { group, consumer, id, delivery_time: time, deliveries } => Self {
                command: "XCLAIM",
                names: vec![group, consumer],
                trailing_arguments: format!(
                    "0 {id} TIME {time} RETRYCOUNT {deliveries} FORCE JUSTID"
                ),
            },
            _ => return None,
        })
    }
}
