//! Chooses the numbers of `SCAN` cursors. An ordinary cursor is random, and a
//! [marked](super::scan_cursors) one encodes its time of issue.

use std::{ops::Range, time::Duration};

use kvstore_types::Timestamp;

/// Cursors stay below this value so that JavaScript and Lua do not lose precision.
const CURSOR_LIMIT: u64 = 100_000_000_000_000;

/// A marked cursor is this number, plus its time in ticks times `MARKED_PER_TICK`, plus a random
/// number. A tick lasts 100 ms, and the ticks wrap around after 11 days. For example,
/// `FIRST_MARKED + 7_000_123` was issued in tick 7 with the random number 123.
const FIRST_MARKED: u64 = CURSOR_LIMIT - TICKS * MARKED_PER_TICK;

const MARKED_PER_TICK: u64 = 1_000_000;

const TICKS: u64 = 10_000_000;

const TICK_MICROS: u64 = 100_000;

/// Returns the numbers from which a new cursor is chosen. It is marked if `marked_at` is set.
pub(super) const fn cursor_range(marked_at: Option<Timestamp>) -> Range<u64> {
    match marked_at {
        Some(now) => {
            let start = FIRST_MARKED + tick(now) * MARKED_PER_TICK;
            start..start + MARKED_PER_TICK
        }
        None => 1..FIRST_MARKED,
    }
}

pub(super) fn is_marked(cursor: u64) -> bool {
    (FIRST_MARKED..CURSOR_LIMIT).contains(&cursor)
}

/// Returns the age of a marked cursor, rounded up to whole ticks.
pub(super) const fn age_of_marked(cursor: u64, now: Timestamp) -> Duration {
    let issued_tick = (cursor - FIRST_MARKED) / MARKED_PER_TICK;
    let age_ticks = (tick(now) + TICKS - issued_tick) % TICKS;
    Duration::from_micros((age_ticks + 1) * TICK_MICROS)
}

const fn tick(time: Timestamp) -> u64 {
    time.as_micros().unsigned_abs() / TICK_MICROS % TICKS
}
