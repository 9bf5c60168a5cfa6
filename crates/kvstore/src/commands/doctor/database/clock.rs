//! Checks that the database's clock matches this machine's.

use std::time::Duration;

use kvstore_postgres::DatabaseFacts;
use kvstore_storage::{Clock, SystemClock};

use crate::commands::doctor::diagnosis::Diagnosis;

const CLOCK: &str = "db clock";

/// A larger clock skew makes it hard to correlate timestamps with logs.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

pub(super) fn diagnose_clock(facts: &DatabaseFacts) -> Diagnosis {
    let difference_micros = SystemClock::default().now().as_micros() - facts.now_micros;
    // Allow for the time that has passed since the database clock was read.
    let skew = Duration::from_micros(difference_micros.unsigned_abs()).saturating_sub(facts.age);

    if skew > CLOCK_SKEW_MAX {
        let detail = format!(
            "the database's clock differs from this machine's by {:.1} s",
            skew.as_secs_f64()
        );
        let advice = "synchronize both clocks; timestamps and TTLs use the database's clock, \
            whereas logs use this machine's";
        return Diagnosis::warning(CLOCK, detail, advice);
    }
    Diagnosis::ok(CLOCK, "the database's clock matches this machine's")
}
