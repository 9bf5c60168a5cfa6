//! Tests for the reported sync delay.

use super::*;

#[test]
fn delay_is_median_of_recent_syncs_or_age_of_current_sync() {
    let (mut times, mut now, slow) =
        (SyncTimes::default(), Instant::now(), Duration::from_millis(400));
    let mut delays = Vec::new();
    for _ in 0..3 {
        times.begin(now);
        now += slow;
        times.end(now);
        delays.push(times.delay(now));
    }
    assert_eq!(delays, [Duration::ZERO, Duration::ZERO, slow]);
    assert_eq!(
        times.delay(now + 2 * SAMPLE_AGE_MAX),
        Duration::ZERO,
        "after the samples have expired"
    );
    times.begin(now);
    assert_eq!(times.delay(now + 5 * slow), 5 * slow, "during a stalled sync");
}
