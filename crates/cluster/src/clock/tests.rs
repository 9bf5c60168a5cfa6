//! Tests how the cluster clock of three voters reacts to their system clocks.

use std::time::Duration;

use kvstore_storage::ManualClock;

use super::*;

const SECOND: i64 = 1_000_000;
const NOW: i64 = 1_000_000 * SECOND;

/// Returns readings of system clocks that are ahead of the cluster clock by `offsets` seconds.
fn readings(offsets: &[i64]) -> ClockReadings {
    ClockReadings {
        voters: offsets
            .iter()
            .map(|offset| (NOW + offset * SECOND, NOW + offset * SECOND))
            .collect(),
        majority: 2,
        leader: None,
        stamp: 0,
    }
}

/// Returns the size of the correction in milliseconds, one second after the previous correction.
fn correction(readings: &ClockReadings) -> Option<i64> {
    readings.corrected(NOW, Some(Duration::from_secs(1))).map(|time| (time - NOW) / 1_000)
}

#[test]
fn only_a_majority_moves_the_clock() {
    for (offsets, millis) in [
        (&[0, 0, 600][..], 0),
        (&[0, 0, -600], 0),
        (&[0, 600], 0),
        (&[0, -600], 0),
        (&[600], 0),
        (&[-600, 0, 600], 0),
        (&[0, 600, 601], 600_000),
        (&[0, 600, 9_000], 500),
        (&[0, -600, -600], -500),
    ] {
        assert_eq!(correction(&readings(offsets)), Some(millis), "{offsets:?}");
    }
}

#[test]
fn a_delayed_response_does_not_slow_the_clock() {
    assert_eq!(
        correction(&ClockReadings { voters: vec![(NOW - SECOND, NOW); 3], ..readings(&[]) }),
        Some(0)
    );
}

#[test]
fn clock_starts_from_majority_or_leader_but_not_before_last_entry() {
    assert_eq!(readings(&[600]).corrected(NOW, None), None);
    assert_eq!(readings(&[600, -7]).corrected(NOW, None), Some(NOW - 7 * SECOND));
    assert_eq!(
        ClockReadings { leader: Some(NOW - 1), ..readings(&[600]) }.corrected(NOW, None),
        Some(NOW - 1)
    );
    assert_eq!(
        ClockReadings { stamp: NOW + 1, ..readings(&[-600, -600, -600]) }.corrected(NOW, None),
        Some(NOW + 1)
    );
}

#[test]
fn the_reported_time_never_decreases() {
    let machine = Arc::new(ManualClock::at(Timestamp::from_micros(NOW)));
    let clock = ClusterClock::new(machine.clone());
    assert_eq!(clock.now(), None);
    clock.correct(&readings(&[0, 0, 0]), Instant::now());
    let before = clock.now();
    machine.set(Timestamp::from_micros(NOW - SECOND));
    assert_eq!((before, clock.now()), (Some(Timestamp::from_micros(NOW)), before));
}
