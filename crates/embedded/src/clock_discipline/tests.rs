//! The discipline on a machine whose clock is set by the test.

use std::sync::atomic::{AtomicI64, Ordering};

use super::*;

const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);
const HOUR: i64 = 3_600;

/// A machine's clocks, in microseconds.
pub(crate) struct Machine {
    counted: AtomicI64,
    offset: AtomicI64,
    wall: AtomicI64,
}

impl Machine {
    /// A process that starts at a time of the machine's clock.
    pub(crate) fn at(wall: Timestamp) -> Arc<Self> {
        Arc::new(Self {
            counted: AtomicI64::new(0),
            offset: AtomicI64::new(wall.as_micros()),
            wall: AtomicI64::new(wall.as_micros()),
        })
    }

    /// Lets time pass.
    pub(crate) fn pass(&self, seconds: i64) {
        self.counted.fetch_add(seconds * MICROS, Ordering::SeqCst);
        self.set(seconds);
    }

    /// Sets the machine's clock ahead, or back.
    pub(crate) fn set(&self, by_seconds: i64) {
        self.wall.fetch_add(by_seconds * MICROS, Ordering::SeqCst);
    }
}

impl Clock for Machine {
    fn now(&self) -> Timestamp {
        Timestamp::from_micros(
            self.counted.load(Ordering::SeqCst) + self.offset.load(Ordering::SeqCst),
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

fn start(machine: &Arc<Machine>, stamp: Timestamp) -> (ClockDiscipline, Timestamp) {
    ClockDiscipline::start(machine.clone(), last(stamp), ClockRecord::default())
}

fn since_start(clock: &Machine) -> i64 {
    micros_between(START, clock.now()) / MICROS
}

#[test]
fn a_machine_that_slept_has_the_right_clock() {
    let machine = Machine::at(START);
    let (mut discipline, _) = start(&machine, START);
    machine.pass(9 * HOUR);
    assert_eq!(discipline.look(), Verdict::Kept);
    assert_eq!((machine.now(), discipline.jump_is_told), (machine.wall(), false));
}

#[test]
fn the_system_clock_counts_sleep_and_follows_corrections() {
    let clock = kvstore_storage::SystemClock::default();
    assert!(
        micros_between(clock.now(), clock.wall()).abs() < DOUBT,
        "it starts at the time of the machine"
    );
    clock.correct(HOUR * MICROS);
    assert!(micros_between(clock.wall(), clock.now()) > DOUBT, "an hour ahead");
}

#[test]
fn small_corrections_are_followed_and_a_jump_ahead_is_not() {
    let machine = Machine::at(START);
    let (mut discipline, _) = start(&machine, START);
    machine.set(14 * 60);
    discipline.look();
    assert_eq!(machine.now(), machine.wall(), "14 minutes");
    machine.set(HOUR);
    discipline.look();
    assert_eq!(
        since_start(&machine),
        14 * 60,
        "an hour: whoever has just taken a lease counts on it"
    );
    assert!(discipline.jump_is_told);
}

/// Expiry stood still for as long as the clock had been ahead.
#[test]
fn store_time_goes_on_while_it_is_ahead_of_the_clock() {
    for is_ahead_at_start in [true, false] {
        let machine =
            Machine::at(if is_ahead_at_start { START } else { moved(START, HOUR * MICROS) });
        let (mut discipline, begins) = start(&machine, moved(START, HOUR * MICROS));
        assert_eq!(begins, moved(START, HOUR * MICROS), "store time begins at the last write");
        if !is_ahead_at_start {
            machine.set(-HOUR);
        }
        for second in 1..=3 * HOUR {
            let before = machine.now();
            machine.pass(1);
            discipline.look();
            assert!(
                micros_between(before, machine.now()) >= MICROS / 2,
                "second {second} counts half at least"
            );
        }
        assert_eq!(machine.now(), machine.wall(), "both agree in the end");
    }
}

#[test]
fn a_clock_far_past_the_last_write_is_on_trial_for_an_hour() {
    let machine = Machine::at(moved(START, 24 * HOUR * MICROS));
    let (mut discipline, begins) = start(&machine, START);
    assert_eq!(begins, machine.wall(), "what expired meanwhile is hidden");
    let due = |revision, after: i64| ExpiredEntry {
        expires_at: moved(START, after * MICROS),
        revision: Revision(revision),
        key: kvstore_types::Key::new("k").expect("a key"),
    };
    assert!(!discipline.may_remove(&due(7, HOUR)), "it may not have expired");
    assert!(discipline.may_remove(&due(8, HOUR)), "written since, by this clock");
    assert_eq!(discipline.saved().certain, Some(START));
    machine.pass(60);
    assert_eq!(discipline.look(), Verdict::Kept);
    assert!(
        discipline.may_remove(&due(7, 59)) && !discipline.may_remove(&due(7, 61)),
        "a minute was counted"
    );
    machine.pass(HOUR);
    assert_eq!(discipline.look(), Verdict::Trusted);
    assert!(discipline.may_remove(&due(7, HOUR * 23)));
    assert_eq!(discipline.saved(), ClockRecord::default());
}

#[test]
fn a_clock_that_is_set_right_during_its_trial_takes_store_time_back() {
    let machine = Machine::at(moved(START, 2 * HOUR * MICROS));
    let (mut discipline, _) = start(&machine, START);
    machine.pass(30);
    machine.set(-2 * HOUR);
    let right = moved(START, 30 * MICROS);
    assert_eq!(discipline.look(), Verdict::TurnBack(right));
    discipline.turn_back(right, moved(START, 2 * HOUR * MICROS));
    assert_eq!(
        discipline.saved(),
        ClockRecord { certain: None, latest: moved(START, 2 * HOUR * MICROS) }
    );
}

#[test]
fn a_clock_that_was_wrong_at_the_last_start_takes_store_time_back() {
    let wrong = Machine::at(moved(START, 24 * HOUR * MICROS));
    let (discipline, _) = start(&wrong, START);
    let right = Machine::at(moved(START, 60 * MICROS));
    let written = moved(START, 24 * HOUR * MICROS);
    let (discipline, begins) =
        ClockDiscipline::start(right.clone(), last(written), discipline.saved());
    assert_eq!((begins, right.now()), (right.wall(), right.wall()));
    assert_eq!(discipline.saved(), ClockRecord { certain: None, latest: written });
    // Without a trial nobody can tell which of two clocks was wrong, and time never goes back.
    let (_, begins) = start(&Machine::at(START), written);
    assert_eq!(begins, written);
}

#[test]
fn what_is_kept_comes_back() {
    for saved in
        [ClockRecord::default(), ClockRecord { certain: Some(START), latest: moved(START, 5) }]
    {
        assert_eq!(ClockRecord::decode(&saved.encode()), Ok(saved));
    }
    assert_eq!(ClockRecord::decode(&[0; 9]), Err(DecodeError::OutOfRange));
    assert_eq!(ClockRecord::decode(&[0; 7]), Err(DecodeError::Truncated));
}
