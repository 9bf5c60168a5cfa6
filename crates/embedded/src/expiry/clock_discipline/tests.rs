//! Tests the clock discipline with a simulated system clock.

use std::sync::atomic::{AtomicI64, Ordering};

use kvstore_types::{DecodeError, Revision};

use super::{
    micros::{JUMP_THRESHOLD_MICROS, add_micros},
    *,
};

const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);
const HOUR: i64 = 3_600;

/// Simulated monotonic and wall clocks, in microseconds.
pub(crate) struct SimulatedClock {
    monotonic: AtomicI64,
    offset: AtomicI64,
    wall: AtomicI64,
}

impl SimulatedClock {
    /// Returns the clocks of a process that starts at wall-clock time `wall`.
    pub(crate) fn at(wall: Timestamp) -> Arc<Self> {
        Arc::new(Self {
            monotonic: AtomicI64::new(0),
            offset: AtomicI64::new(wall.as_micros()),
            wall: AtomicI64::new(wall.as_micros()),
        })
    }

    /// Advances both clocks.
    pub(crate) fn advance(&self, seconds: i64) {
        self.monotonic.fetch_add(seconds * MICROS_PER_SECOND, Ordering::SeqCst);
        self.shift_wall_clock(seconds);
    }

    /// Moves only the wall clock forward or backward.
    pub(crate) fn shift_wall_clock(&self, by_seconds: i64) {
        self.wall.fetch_add(by_seconds * MICROS_PER_SECOND, Ordering::SeqCst);
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(
            self.monotonic.load(Ordering::SeqCst) + self.offset.load(Ordering::SeqCst),
        )
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_micros(self.wall.load(Ordering::SeqCst))
    }

    fn correct(&self, micros: i64) {
        self.offset.fetch_add(micros, Ordering::SeqCst);
    }
}

fn last(stamp: Timestamp) -> Position {
    Position { revision: Revision(7), stamp }
}

fn start(clock: &Arc<SimulatedClock>, stamp: Timestamp) -> (ClockDiscipline, Timestamp) {
    ClockDiscipline::start(clock.clone(), last(stamp), ClockRecord::default())
}

fn since_start(clock: &SimulatedClock) -> i64 {
    micros_between(START, clock.now()) / MICROS_PER_SECOND
}

#[test]
fn store_clock_is_correct_after_suspend() {
    let clock = SimulatedClock::at(START);
    let (mut discipline, _) = start(&clock, START);
    clock.advance(9 * HOUR);
    assert_eq!(discipline.check(), None);
    assert_eq!((clock.now(), discipline.jump.is_some()), (clock.wall(), false));
}

#[test]
fn system_clock_starts_at_wall_time_and_applies_corrections() {
    let clock = kvstore_storage::SystemClock::default();
    assert!(
        micros_between(clock.now(), clock.wall()).abs() < JUMP_THRESHOLD_MICROS,
        "the clock should start at the system time"
    );
    clock.correct(HOUR * MICROS_PER_SECOND);
    assert!(
        micros_between(clock.wall(), clock.now()) > JUMP_THRESHOLD_MICROS,
        "the clock should be an hour ahead"
    );
}

#[test]
fn follows_small_corrections_at_once_and_jumps_once_they_are_steady() {
    let clock = SimulatedClock::at(START);
    let (mut discipline, _) = start(&clock, START);
    clock.shift_wall_clock(14 * 60);
    discipline.check();
    assert_eq!(clock.now(), clock.wall(), "a 14-minute correction should be followed");
    clock.shift_wall_clock(HOUR);
    discipline.check();
    assert_eq!(
        since_start(&clock),
        14 * 60,
        "a one-hour jump must not be followed at once, because it would expire new leases"
    );
    for shift in [HOUR, -HOUR, 60, -60] {
        clock.advance(29);
        assert_eq!(discipline.check(), None);
        clock.shift_wall_clock(shift);
        assert_eq!(discipline.check(), None);
    }
    clock.advance(30);
    assert_eq!(discipline.check(), Some(ClockStep::Follow(clock.wall())));
}

/// If the store clock stopped, no entry would expire until the system clock had caught up.
#[test]
fn store_clock_keeps_running_while_ahead_of_system_clock() {
    for is_ahead_at_start in [true, false] {
        let clock = SimulatedClock::at(if is_ahead_at_start {
            START
        } else {
            add_micros(START, HOUR * MICROS_PER_SECOND)
        });
        let (mut discipline, initial_time) =
            start(&clock, add_micros(START, HOUR * MICROS_PER_SECOND));
        assert_eq!(
            initial_time,
            add_micros(START, HOUR * MICROS_PER_SECOND),
            "the store clock should start at the last write"
        );
        if !is_ahead_at_start {
            clock.shift_wall_clock(-HOUR);
        }
        for second in 1..=3 * HOUR {
            let before = clock.now();
            clock.advance(1);
            discipline.check();
            assert!(
                micros_between(before, clock.now()) >= MICROS_PER_SECOND / 2,
                "second {second} should count for at least half a second"
            );
        }
        assert_eq!(clock.now(), clock.wall(), "the clocks should eventually agree");
    }
}

#[test]
fn clock_far_past_last_write_is_on_probation_for_an_hour() {
    let clock = SimulatedClock::at(add_micros(START, 24 * HOUR * MICROS_PER_SECOND));
    let (mut discipline, initial_time) = start(&clock, START);
    assert_eq!(
        initial_time,
        clock.wall(),
        "entries that expired during the downtime should be hidden"
    );
    let expired = |revision, after: i64| ExpiredEntry {
        expires_at: add_micros(START, after * MICROS_PER_SECOND),
        revision: Revision(revision),
        key: kvstore_types::Key::new("k").expect("a key"),
    };
    assert!(!discipline.may_remove(&expired(7, HOUR)), "the entry might not have expired");
    assert!(
        discipline.may_remove(&expired(8, HOUR)),
        "the entry was written after startup, under the current clock"
    );
    assert_eq!(discipline.record().confirmed, Some(START));
    clock.advance(60);
    assert_eq!(discipline.check(), None);
    assert!(
        discipline.may_remove(&expired(7, 59)) && !discipline.may_remove(&expired(7, 61)),
        "the elapsed minute should count as confirmed"
    );
    clock.advance(HOUR);
    assert_eq!(discipline.check(), Some(ClockStep::Trust));
    let discipline = discipline.after(ClockStep::Trust, last(START));
    assert!(discipline.may_remove(&expired(7, HOUR * 23)));
    assert_eq!(discipline.record(), ClockRecord::default());
}

#[test]
fn correction_during_probation_rewinds_store_clock() {
    let clock = SimulatedClock::at(add_micros(START, 2 * HOUR * MICROS_PER_SECOND));
    let (mut discipline, _) = start(&clock, START);
    clock.advance(30);
    clock.shift_wall_clock(-2 * HOUR);
    let correct = add_micros(START, 30 * MICROS_PER_SECOND);
    assert_eq!(discipline.check(), Some(ClockStep::Rewind(correct)));
    let written = last(add_micros(START, 2 * HOUR * MICROS_PER_SECOND));
    let discipline = discipline.after(ClockStep::Rewind(correct), written);
    assert_eq!(
        discipline.record(),
        ClockRecord { confirmed: None, latest: add_micros(START, 2 * HOUR * MICROS_PER_SECOND) }
    );
}

#[test]
fn wrong_clock_at_previous_startup_rewinds_store_clock() {
    let wrong = SimulatedClock::at(add_micros(START, 24 * HOUR * MICROS_PER_SECOND));
    let (discipline, _) = start(&wrong, START);
    let correct = SimulatedClock::at(add_micros(START, 60 * MICROS_PER_SECOND));
    let written = add_micros(START, 24 * HOUR * MICROS_PER_SECOND);
    let (discipline, initial_time) =
        ClockDiscipline::start(correct.clone(), last(written), discipline.record());
    assert_eq!((initial_time, correct.now()), (correct.wall(), correct.wall()));
    assert_eq!(discipline.record(), ClockRecord { confirmed: None, latest: written });
    // Outside probation there is no way to know which clock was wrong, so time never moves
    // backward.
    let (_, initial_time) = start(&SimulatedClock::at(START), written);
    assert_eq!(initial_time, written);
}

#[test]
fn clock_record_round_trips() {
    for saved in [
        ClockRecord::default(),
        ClockRecord { confirmed: Some(START), latest: add_micros(START, 5) },
    ] {
        assert_eq!(ClockRecord::decode(&saved.encode()), Ok(saved));
    }
    assert_eq!(ClockRecord::decode(&[0; 9]), Err(DecodeError::OutOfRange));
    assert_eq!(ClockRecord::decode(&[0; 7]), Err(DecodeError::Truncated));
}
