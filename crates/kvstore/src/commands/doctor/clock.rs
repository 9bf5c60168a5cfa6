//! Checks the system clock. Timestamps and expiry depend on it, but data safety does not.

use std::process::Command;

use kvstore_client::Health;
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::{Timestamp, limits::CLOCK_DOUBT_SECONDS};

use super::diagnosis::{Diagnosis, DiagnosisLevel};

const CHECK: &str = "clock";
const MICROS_PER_SECOND: i64 = 1_000_000;
/// 2026-01-01. Any earlier time predates this program and must be wrong.
const EARLIEST_MICROS: i64 = 1_767_225_600_000_000;
/// 2100-01-01.
const LATEST_MICROS: i64 = 4_102_444_800_000_000;

/// `last_write` is the time of the last write to the store, if it is known. `health` is that of the
/// running server, if there is one.
pub(super) fn diagnose(last_write: Option<Timestamp>, health: Option<&Health>) -> Diagnosis {
    let now = SystemClock::default().now().as_micros();
    let diagnosis = evaluate(now, synchronized(), last_write.map(Timestamp::as_micros));
    if diagnosis.level == DiagnosisLevel::Problem {
        return diagnosis;
    }

    let Some(seconds) = health.and_then(store_clock_skew) else { return diagnosis };
    Diagnosis::warning(
        CHECK,
        format!(
            "the server's store clock differs from the system clock by {} seconds",
            seconds.unsigned_abs()
        ),
        "check the time synchronization; expiry times may be wrong until the two agree",
    )
}

/// Returns by how many seconds the store clock, which timestamps the writes, is ahead of the
/// server's system clock. The server omits this field if the two clocks agree.
fn store_clock_skew(health: &Health) -> Option<i64> {
    health.document.pointer("/storage/clock_ahead_seconds")?.as_i64()
}

fn evaluate(now_micros: i64, synchronized: Option<bool>, written_micros: Option<i64>) -> Diagnosis {
    if !(EARLIEST_MICROS..LATEST_MICROS).contains(&now_micros) {
        let detail = format!(
            "the system clock has the implausible Unix time {}",
            now_micros / MICROS_PER_SECOND
        );
        return Diagnosis::problem(
            CHECK,
            detail,
            "correct the clock first, because timestamps in the store never decrease",
        );
    }

    let behind = written_micros.map_or(0, |written| (written - now_micros) / MICROS_PER_SECOND);
    if behind > CLOCK_DOUBT_SECONDS.cast_signed() {
        let detail =
            format!("the system clock is {behind} seconds behind the last write to the store");
        return Diagnosis::warning(
            CHECK,
            detail,
            "check the clock; TTLs last up to twice as long until it catches up",
        );
    }

    match synchronized {
        Some(true) => Diagnosis::ok(CHECK, "the system clock is synchronized"),
        Some(false) => Diagnosis::warning(
            CHECK,
            "the system clock is not synchronized",
            "run `timedatectl set-ntp true` or chrony, because TTLs depend on this clock",
        ),
        None => Diagnosis::ok(CHECK, "the time synchronization status is unknown"),
    }
}

/// Asks `timedatectl` whether the clock is synchronized. Returns `None` if that cannot be
/// determined.
fn synchronized() -> Option<bool> {
    let output = Command::new("timedatectl")
        .args(["show", "--property=NTPSynchronized", "--value"])
        .output()
        .ok()?;
    match output.stdout.trim_ascii() {
        b"yes" => Some(true),
        b"no" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn implausible_clock_is_a_problem() {
        assert_eq!(evaluate(0, Some(true), None).level, DiagnosisLevel::Problem);
        assert_eq!(evaluate(EARLIEST_MICROS - 1, None, None).level, DiagnosisLevel::Problem);
        assert_eq!(evaluate(LATEST_MICROS, None, None).level, DiagnosisLevel::Problem);
        assert_eq!(
            evaluate(EARLIEST_MICROS, None, Some(EARLIEST_MICROS + 1)).level,
            DiagnosisLevel::Ok
        );
        assert_eq!(evaluate(EARLIEST_MICROS, Some(false), None).level, DiagnosisLevel::Warning);
        let ahead = EARLIEST_MICROS + 2 * CLOCK_DOUBT_SECONDS.cast_signed() * 1_000_000;
        assert_eq!(
            evaluate(EARLIEST_MICROS, Some(true), Some(ahead)).level,
            DiagnosisLevel::Warning,
            "behind the last write"
        );
        assert_ne!(
            diagnose(None, None).level,
            DiagnosisLevel::Problem,
            "this machine's clock should be plausible"
        );
    }
}
