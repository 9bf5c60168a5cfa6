//! Chooses the revision with which a store continues if it does not know which ones clients have
//! seen. That is the case in a new store, which may replace a deleted one, and after a restore, an
//! import with metadata, or a loss of writes.
//!
//! Such a store jumps to the number of microseconds since the Unix epoch. No store uses a million
//! revisions per second, so this exceeds every revision that an earlier store has issued. If the
//! clock is evidently wrong, the store instead skips a large, random number of revisions.
//!
//! A single node also jumps after every startup, because it cannot tell whether its data directory has
//! been replaced by an older copy, such as a volume snapshot.
//!
//! Only the node that evaluates a write chooses its revision. Replicas and replays take the revision
//! from the log, so they agree regardless of their clocks and versions.

use std::hash::{BuildHasher as _, RandomState};

use kvstore_types::{RESTORED_NUMBER_MAX, Revision, Timestamp};

use crate::limits::{RESTORED_REVISIONS_SKIPPED, STARTUP_REVISIONS_SKIPPED_MAX, TIME_REVISION_MAX};

/// The name of the metadata that holds the store's revision after its latest restore batch, in
/// big-endian order. Earlier versions store it without interpreting it.
pub(super) const IMPORTED_META_KEY: &str = "imported_revision";

/// Returns a revision above `highest` that no earlier store has issued. `highest` is the last
/// revision that this store knows of.
#[must_use]
pub fn unused_revision(highest: Revision, now: Timestamp) -> Revision {
    time_revision(highest, now).unwrap_or_else(|| {
        skip(highest, RESTORED_REVISIONS_SKIPPED + random_below(RESTORED_REVISIONS_SKIPPED))
    })
}

/// Returns the revision of a single node's first write after startup. With a wrong clock, it skips
/// fewer revisions than [`unused_revision`], because frequent starts must not use them up.
pub(super) fn revision_after_start(last: Revision, now: Timestamp) -> Revision {
    time_revision(last, now)
        .unwrap_or_else(|| skip(last, random_below(STARTUP_REVISIONS_SKIPPED_MAX)))
}

/// Returns the time as a revision, unless it does not exceed `highest` or is evidently wrong.
fn time_revision(highest: Revision, now: Timestamp) -> Option<Revision> {
    let micros = u64::try_from(now.as_micros()).ok()?;

    // The lower bound rejects a clock that has started at 1970, which repeats itself at every boot.
    let is_plausible = micros > RESTORED_REVISIONS_SKIPPED && micros <= TIME_REVISION_MAX;
    (is_plausible && micros > highest.0).then_some(Revision(micros))
}

/// Skips `count` revisions, but at most half of the remaining ones.
fn skip(highest: Revision, count: u64) -> Revision {
    let room = RESTORED_NUMBER_MAX.saturating_sub(highest.0);
    Revision(highest.0.saturating_add(count.min(room / 2).max(1)))
}

/// A random number separates two stores that continue from the same revision.
fn random_below(bound: u64) -> u64 {
    RandomState::new().hash_one(bound) % bound
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000_000;

    fn unused(highest: u64, micros: i64) -> u64 {
        unused_revision(Revision(highest), Timestamp::from_micros(micros)).0
    }

    #[test]
    fn correct_clock_gives_the_time() {
        for highest in [0, 12, RESTORED_REVISIONS_SKIPPED + 12, NOW - 1] {
            assert_eq!(unused(highest, NOW.cast_signed()), NOW);
        }
    }

    #[test]
    fn wrong_clock_gives_different_revisions_that_stay_far_below_2_to_the_53() {
        let year_9999 = 253_402_300_799_000_000;
        for micros in [i64::MIN, -1, 0, 30_000_000, 1 << 53, year_9999, i64::MAX] {
            for highest in [0, 12, NOW] {
                let (one, other) = (unused(highest, micros), unused(highest, micros));
                let expected = highest + RESTORED_REVISIONS_SKIPPED..TIME_REVISION_MAX;
                assert!(expected.contains(&one), "{one} after {highest} at {micros}");
                assert_ne!(one, other, "after {highest} at {micros}");
            }
        }
    }

    #[test]
    fn start_jumps_to_the_time_or_skips_fewer_than_2_to_the_32_revisions() {
        let after_start =
            |last, micros| revision_after_start(Revision(last), Timestamp::from_micros(micros)).0;
        assert_eq!(after_start(NOW - 1, NOW.cast_signed()), NOW);

        for micros in [i64::MIN, 0, 30_000_000, NOW.cast_signed(), 1 << 53, i64::MAX] {
            let revisions = [(); 4].map(|()| after_start(NOW, micros));
            let expected = NOW + 1..NOW + (1 << 32);
            assert!(revisions.iter().all(|revision| expected.contains(revision)), "{revisions:?}");
            assert_ne!(revisions, [revisions[0]; 4], "at {micros}");
        }
        assert!(after_start(RESTORED_NUMBER_MAX - 100, 0) <= RESTORED_NUMBER_MAX - 50);
    }

    #[test]
    fn revisions_that_are_ahead_of_the_clock_continue_to_increase() {
        assert!(unused(NOW, NOW.cast_signed()) >= NOW + RESTORED_REVISIONS_SKIPPED);
        assert_eq!(unused(RESTORED_NUMBER_MAX - 100, NOW.cast_signed()), RESTORED_NUMBER_MAX - 50);
    }
}
