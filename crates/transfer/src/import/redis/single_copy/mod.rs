//! Copies each key of a running Redis server once.

mod change_check;

use self::change_check::{CopyLog, check_copies, find_change};
use super::{
    destination::{KeyScope, TargetServer, check_against_server},
    libraries::{LIBRARIES_CHANGED, SourceLibraries},
    missing_keys::{report_evictions, report_missing_keys},
    selection::KeySelection,
    server::{RedisSource, SourceChanges},
    server_history::SWAPPED,
    visitor::RedisKey,
    writer::{RedisWriter, Skips},
};
use crate::import::batcher::Batcher;

/// Returns the description of a change that the copy may have missed, if there is one. A dry run has no
/// `target`.
pub(super) fn copy_once(
    source: &mut RedisSource,
    target: Option<&TargetServer>,
    selection: &KeySelection,
    batcher: &mut Batcher,
) -> anyhow::Result<Option<String>> {
    source.report_compatibility(batcher)?;
    report_missing_keys(source, batcher)?;

    let target = target.filter(|target| !target.keeps_extra_keys);
    let scope = KeyScope::of_server(source, selection)?;
    let mut latest_earlier_revision = None;
    if let Some(target) = target {
        check_against_server(source, target, &scope, |entry| {
            latest_earlier_revision = latest_earlier_revision.max(Some(entry.revision));
            true
        })?;
    }

    let libraries = SourceLibraries::read(source)?;
    let mut log = copy_keys(source, &libraries, selection, batcher)?;
    // The last keys must be stored even if a check fails.
    batcher.wait_until_stored()?;

    // With `--skip-invalid`, the log also has the keys that kvstore has rejected.
    if let Some(target) = target
        && source.is_tracked()
        && batcher.stops_on_invalid()
    {
        check_copies(&mut log, target, &scope)?;
    }

    // The source may have lost a key between the first check and the scan.
    if let (Some(target), Some(latest)) = (target, latest_earlier_revision)
        && source.changes != SourceChanges::Ignore
    {
        check_against_server(source, target, &scope, |entry| entry.revision <= latest)?;
    }
    source.check_slots()?;
    let was_swapped = source.review_history()?;
    report_evictions(source.evicted_keys(), batcher)?;

    if !source.is_tracked() {
        return Ok(None);
    }
    if was_swapped {
        return Ok(Some(SWAPPED.to_owned()));
    }
    if !selection.is_set() && SourceLibraries::read(source)? != libraries {
        return Ok(Some(LIBRARIES_CHANGED.to_owned()));
    }
    find_change(source, log, selection, batcher)
}

fn copy_keys(
    source: &mut RedisSource,
    libraries: &SourceLibraries,
    selection: &KeySelection,
    batcher: &mut Batcher,
) -> anyhow::Result<CopyLog> {
    let mut log = CopyLog::new();
    let cache = batcher.cache().cloned();
    let is_cached = |key: &RedisKey| selection.is_cached(key, cache.as_ref());
    let mut writer = RedisWriter::new(batcher, selection);
    if source.is_tracked() {
        writer = writer.recording(Skips::Reported);
    }

    libraries.copy(&mut writer)?;
    let databases = source.databases.numbers.clone();
    let result = databases.into_iter().try_for_each(|database| {
        source.for_each_page(database, |source, names| {
            let count = names.len();
            source.copy_keys(database, names, &mut writer)?;
            source.count_seen(count);
            log.add(writer.take_readings(), is_cached)
        })
    });
    writer.finish(result)?;
    Ok(log)
}
