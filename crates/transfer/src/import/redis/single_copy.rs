//! Copies each key of a running Redis server once.

use super::{
    change_check::{CopyLog, find_change},
    libraries::read_libraries,
    selection::KeySelection,
    server::RedisSource,
    writer::{RedisWriter, Skips},
};
use crate::import::batcher::Batcher;

/// Returns the description of a change that the copy may have missed, if tracking shows one.
pub(super) fn copy_once(
    source: &mut RedisSource,
    selection: &KeySelection,
    batcher: &mut Batcher,
) -> anyhow::Result<Option<String>> {
    source.report_compatibility(batcher)?;
    source.report_missing_keys(batcher)?;

    let mut log = CopyLog::new();
    let mut writer = RedisWriter::new(batcher, selection);
    if source.is_tracked() {
        writer = writer.recording(Skips::Reported);
    }

    read_libraries(&mut source.connection, &source.info, &mut writer)?;
    let databases = source.databases.numbers.clone();
    let result = databases
        .into_iter()
        .try_for_each(|database| copy_database(source, database, &mut writer, &mut log));
    writer.finish(result)?;

    if !source.is_tracked() {
        return Ok(None);
    }
    // The last keys must be stored even if the check fails.
    batcher.flush()?;
    find_change(source, log, selection, batcher)
}

fn copy_database(
    source: &mut RedisSource,
    database: u64,
    writer: &mut RedisWriter<'_>,
    log: &mut CopyLog,
) -> anyhow::Result<()> {
    source.select(database)?;

    let mut cursor = 0;
    loop {
        let (next_cursor, names) = source.scan(cursor)?;
        let count = names.len();

        source.copy_keys(database, names, writer)?;
        source.count_seen(count);
        log.add(writer.take_readings())?;

        if next_cursor == 0 {
            return Ok(());
        }
        cursor = next_cursor;
    }
}
