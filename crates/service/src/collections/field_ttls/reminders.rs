//! Reminders, which tell the task in `expired_fields.rs` when to look at a hash.
//!
//! A reminder is a hidden entry whose key starts with a time, and whose value is the key of a hash.
//! Every hash with field TTLs has a reminder that is due no later than its earliest deadline. A
//! reminder for a hash that has changed or no longer exists is harmless, so commands never delete
//! one.
//!
//! A *head*, which is the value under the hash's key, records the deadline for which it last wrote
//! a reminder. A command that sets a later deadline, as most do, therefore writes nothing but the
//! hash. If a reminder turns out to be too early, the task replaces it without changing the head,
//! so no client notices.

use bytes::Bytes;
use kvstore_types::Key;

use crate::{
    TransactionView, ViewError,
    collections::{
        element::deadline::FieldDeadline,
        part_keys::{hash, reminder_key},
    },
    limits::REMINDER_HORIZON_MINUTES,
};

const MINUTE_MS: u64 = 60_000;

/// Writes a reminder that is due no later than `deadline`, or at once if that has passed for good.
pub(in crate::collections) fn write_reminder(
    view: &mut TransactionView,
    key: &Key,
    deadline: FieldDeadline,
) -> Result<(), ViewError> {
    // A deadline from before the end of a jump is scheduled as if the clock had not jumped, so that
    // its reminder is not late if the clock moves back.
    let now = match view.confirmed_time().skipped() {
        Some(skipped) if deadline.has_passed(skipped.until) => skipped.after,
        _ => view.now(),
    };

    let key_hash = hash(key.as_bytes());
    let now_ms = FieldDeadline::at(now).as_millis();
    let due_ms = deadline.as_millis().clamp(now_ms, next_renewal_ms(key_hash, now_ms));
    view.put_part(&reminder_key(due_ms, key_hash), Bytes::copy_from_slice(key.as_bytes()))
}

/// Returns the latest time at which a new reminder for a key may be due. Without this limit, the
/// reminder of a deleted hash could stay for years.
///
/// Each key has fixed times, so that its distant reminders overwrite each other. They are whole
/// minutes, so that the renewals of many keys share their commits. The times repeat every
/// `REMINDER_HORIZON_MINUTES`, and the key's hash shifts them within that cycle.
const fn next_renewal_ms(key_hash: u128, now_ms: u64) -> u64 {
    let phase = key_hash as u64 % REMINDER_HORIZON_MINUTES;
    let minute = now_ms / MINUTE_MS;
    let minute_of_cycle = (minute + phase) % REMINDER_HORIZON_MINUTES;
    let minutes_left = REMINDER_HORIZON_MINUTES - minute_of_cycle;
    (minute + minutes_left) * MINUTE_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_in_the_future_within_the_horizon_and_stable_until_then() {
        for key_hash in [0, 1, 359, 360, u128::MAX] {
            for now_ms in (0..2 * REMINDER_HORIZON_MINUTES * MINUTE_MS).step_by(59_999) {
                let renewal = next_renewal_ms(key_hash, now_ms);
                assert!(renewal > now_ms);
                assert!(renewal <= now_ms + REMINDER_HORIZON_MINUTES * MINUTE_MS);
                assert_eq!(next_renewal_ms(key_hash, renewal - 1), renewal);
            }
        }
    }
}
