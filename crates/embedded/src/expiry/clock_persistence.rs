//! Loads and saves the state of the store clock for `store_clock/mod.rs`.
//!
//! The state is saved together with the timestamp of the store's last write. Before the clock moves
//! back (a *rewind*), this module deletes the entries that were both written and expired under the
//! wrong clock. An expired lock, for example, would otherwise reappear.

use kvstore_storage::EngineError;
use kvstore_types::{Projection, Timestamp};

use super::{
    clock_discipline::{ClockDiscipline, ClockStep},
    clock_record::{CLOCK_METADATA_KEY, ClockRecord},
};
use crate::{
    engine::Engine, limits::RECLAIM_PASS_ITEMS_MIN, read_tier::ReadTier,
    tables::layout::ExpiredEntry,
};

pub(super) fn load_clock_state(engine: &impl Engine) -> Result<ClockRecord, EngineError> {
    match engine.meta(CLOCK_METADATA_KEY)? {
        Some(bytes) => Ok(ClockRecord::decode(&bytes)?),
        None => Ok(ClockRecord::default()),
    }
}

/// Saves the clock state with `stamp` as the time of the last write. If `stamp` is earlier than
/// `last_stamp`, the clock moves back.
pub(super) fn save_at_startup(
    engine: &impl Engine,
    discipline: &ClockDiscipline,
    last_stamp: Timestamp,
    stamp: Timestamp,
) -> Result<(), EngineError> {
    if stamp < last_stamp {
        delete_expired(engine, last_stamp, |entry| is_written_after(engine, entry, stamp))?;
    }
    save(engine, stamp, discipline)
}

/// Makes a correction of the clock durable, and returns the discipline after it.
pub(super) fn save_step(
    engine: &impl Engine,
    discipline: &ClockDiscipline,
    step: ClockStep,
    now: Timestamp,
) -> Result<ClockDiscipline, EngineError> {
    if let ClockStep::Rewind(to) = step {
        delete_expired_before_rewind(engine, discipline, now, to)?;
    }

    let last = engine.position();
    let next = discipline.after(step, last);
    let stamp = match step {
        // A later startup recognizes a corrected clock by comparing it with this timestamp.
        ClockStep::Follow(to) => to.max(last.stamp),
        ClockStep::Trust => last.stamp,
        ClockStep::Rewind(to) => to.min(last.stamp),
    };
    save(engine, stamp, &next)?;
    Ok(next)
}

fn delete_expired_before_rewind(
    engine: &impl Engine,
    discipline: &ClockDiscipline,
    now: Timestamp,
    rewind_to: Timestamp,
) -> Result<(), EngineError> {
    delete_expired(engine, now, |entry| {
        // This covers the entries that were written since the latest jump or have really expired.
        if discipline.may_remove(entry) {
            return true;
        }

        // If the clock was already in doubt before that jump, older entries can come from the wrong
        // clock too. Their timestamps reveal that.
        discipline.has_continued_probation() && is_written_after(engine, entry, rewind_to)
    })
}

fn save(
    engine: &impl Engine,
    stamp: Timestamp,
    discipline: &ClockDiscipline,
) -> Result<(), EngineError> {
    engine.set_stamp(stamp, &[(CLOCK_METADATA_KEY, &discipline.record().encode())])
}

/// Deletes the selected entries among those that have expired at `now`.
fn delete_expired(
    engine: &impl Engine,
    now: Timestamp,
    is_selected: impl Fn(&ExpiredEntry) -> bool,
) -> Result<(), EngineError> {
    let mut cursor = None;
    loop {
        let mut expired = engine.expired_entries(cursor.as_ref(), now, RECLAIM_PASS_ITEMS_MIN)?;
        if expired.is_empty() {
            return Ok(());
        }
        cursor = expired.last().cloned();

        expired.retain(&is_selected);
        // A confirmed time of zero makes no idempotency record count as expired.
        let confirmed = Timestamp::ZERO;
        engine.reclaim(&expired, confirmed, now)?;
    }
}

/// Returns whether an expired entry was last written after `time`. An unreadable entry counts as
/// older, because it cannot become visible anyway.
fn is_written_after(engine: &impl Engine, entry: &ExpiredEntry, time: Timestamp) -> bool {
    // Reading at time zero finds the entry although it has expired.
    let stored = engine.get(&entry.key, Projection::Header, Timestamp::ZERO, ReadTier::Disk);
    matches!(stored, Ok(Some(stored)) if stored.header.updated_at > time)
}

pub(super) fn has_expired_entry(engine: &impl Engine, now: Timestamp) -> Result<bool, EngineError> {
    let oldest_expired = engine.expired_entries(None, now, 1)?;
    Ok(!oldest_expired.is_empty())
}
