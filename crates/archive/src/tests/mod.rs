//! Properties of histories, selection and retention, on archives that simulated servers have written.

mod large_listing;
mod simulation;

use std::{collections::HashSet, time::Duration};

use kvstore_storage::RecordId;
use kvstore_types::{Revision, Timestamp};
use proptest::prelude::*;

use self::simulation::{HOUR, Simulation, Step, steps};
use crate::{
    history::{HistoryId, histories, minus},
    object::Object,
    retention::{Keeper, expired},
    selection::{Moment, Obstacle, Wanted, route, select},
};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// The record that a restore ends with. Its route must have exactly the records that lead there.
fn restored(
    simulation: &Simulation,
    objects: &[Object],
    wanted: Wanted,
) -> Result<RecordId, String> {
    let histories = histories(objects);
    let target = select(&histories, wanted, &simulation.positions)
        .map_err(|obstacle| format!("{obstacle:?}"))?;
    let route = route(&target, &HashSet::new()).expect("a route to what was selected");
    let mut replayed = vec![route.snapshot.last];
    for (object, last) in route.log {
        let reached = replayed.last().expect("the snapshot").number;
        replayed.extend((reached + 1..=last).map(|number| RecordId { number, ..object.last }));
    }
    replayed.reverse();
    assert_eq!(
        replayed,
        simulation.ancestry(target.record).take(replayed.len()).collect::<Vec<_>>()
    );
    assert_eq!(target.position, simulation.position(target.record));
    Ok(target.record)
}

fn retained(simulation: &Simulation, keep: Duration) -> Vec<Object> {
    let keeper = Keeper {
        record: simulation.archived,
        stores: &[simulation.store.to_string()],
        now: simulation.now,
        keep,
        is_whole: &|_| true,
    };
    expired(&histories(&simulation.objects), &keeper).into_iter().cloned().collect()
}

fn without(objects: &[Object], deleted: &[Object]) -> Vec<Object> {
    objects.iter().filter(|object| !deleted.contains(object)).cloned().collect()
}

fn at(moment: Moment, history: Option<HistoryId>) -> Wanted {
    Wanted { at: Some(moment), history }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_branch_that_was_written_last_is_followed_in_any_order_of_the_listing(steps in steps(), turn in 0..100_usize) {
        let mut simulation = Simulation::run(&steps);
        let turn = turn % simulation.objects.len();
        simulation.objects.rotate_left(turn);
        prop_assert_eq!(restored(&simulation, &simulation.objects, Wanted::default()), Ok(simulation.archived));
        for history in histories(&simulation.objects) {
            prop_assert!(history.holes().iter().all(|(_, is_marked)| *is_marked));
        }
    }

    #[test]
    fn a_moment_is_the_last_record_of_its_history_that_is_not_later(steps in steps()) {
        let simulation = Simulation::run(&steps);
        let has_gaps = steps.iter().any(|step| matches!(step, Step::Gap));
        for history in histories(&simulation.objects) {
            let line: Vec<_> = simulation.ancestry(history.end.last).collect();
            for position in line.iter().map(|record| simulation.position(*record)) {
                let (time, revision) = (position.stamp.next(), position.revision);
                let by_time = line.iter().find(|record| simulation.position(**record).stamp <= time);
                let by_revision = line.iter().find(|record| simulation.position(**record).revision <= revision);
                for (moment, expected) in [(Moment::Time(time), by_time), (Moment::Revision(revision), by_revision)] {
                    match restored(&simulation, &simulation.objects, at(moment, Some(history.id()))) {
                        Err(obstacle) => prop_assert!(has_gaps && obstacle == "InGap", "{moment}: {obstacle}"),
                        found => prop_assert_eq!(found.ok(), expected.copied(), "{}", moment),
                    }
                }
            }
        }
    }

    #[test]
    fn without_a_history_a_time_gives_what_was_served_then_or_nothing(steps in steps()) {
        let simulation = Simulation::run(&steps);
        for (time, served) in &simulation.served {
            match restored(&simulation, &simulation.objects, at(Moment::Time(*time), None)) {
                Ok(record) => prop_assert_eq!(record, *served),
                Err(obstacle) => prop_assert!(obstacle == "InGap" || obstacle.starts_with("BetweenBranches"), "{obstacle}"),
            }
        }
    }

    #[test]
    fn after_retention_every_moment_in_the_window_restores_as_before(steps in steps(), hours in 1..200_u64, cut in 0..100_usize) {
        let (simulation, keep) = (Simulation::run(&steps), Duration::from_secs(hours * 3_600));
        let deleted = retained(&simulation, keep);
        let (before, oldest) = (histories(&simulation.objects), minus(simulation.now, keep));
        // Also where the server ended in the middle of it.
        for left in [deleted.len(), cut % (deleted.len() + 1)].map(|count| without(&simulation.objects, &deleted[..count])) {
            let served_at_oldest = simulation.served.iter().rfind(|(time, _)| *time <= oldest).map(|(_, record)| (oldest, *record));
            for (time, record) in simulation.served.iter().copied().filter(|(time, _)| *time >= oldest).chain(served_at_oldest) {
                let wanted = |history: &crate::history::History<'_>| at(Moment::Time(time), Some(history.id()));
                let gives = |objects, history| restored(&simulation, objects, wanted(history)) == Ok(record);
                let could = before.iter().any(|history| gives(&simulation.objects, history));
                prop_assert!(!could || before.iter().any(|history| gives(&left, history)), "{record:?} is lost");
            }
            prop_assert_eq!(restored(&simulation, &left, Wanted::default()), Ok(simulation.archived));
        }
        let left = without(&simulation.objects, &deleted);
        let after = histories(&left);
        prop_assert!(after[0].snapshots().count() >= before[0].snapshots().count().min(2));
        prop_assert!(after.iter().flat_map(|history| history.holes()).all(|(_, is_marked)| is_marked), "retention made a hole");
    }

    #[test]
    fn a_lost_log_object_is_never_passed_over(steps in steps(), lost in 0..100_usize) {
        let simulation = Simulation::run(&steps);
        let log: Vec<_> = simulation.objects.iter().filter(|object| object.is_log()).cloned().collect();
        let left = without(&simulation.objects, std::slice::from_ref(&log[lost % log.len()]));
        // `restored` compares what is replayed with the true line of records.
        let newest = restored(&simulation, &left, Wanted::default());
        prop_assert!(newest.is_err() || newest == Ok(simulation.archived), "{newest:?}");
        for (time, _) in &simulation.served {
            let _ = restored(&simulation, &left, at(Moment::Time(*time), None));
        }
    }
}

fn days(count: usize) -> Vec<Step> {
    (0..count).flat_map(|_| [Step::Write(2), Step::Snapshot, Step::Wait(24)]).collect()
}

#[test]
fn retention_keeps_one_snapshot_from_before_the_window_and_deletes_an_abandoned_branch_after_it() {
    let simulation = Simulation::run(&[days(3), vec![Step::Branch(2)], days(20)].concat());
    let left = without(&simulation.objects, &retained(&simulation, WEEK));
    let histories = histories(&left);
    let old = left.iter().filter(|object| object.written < minus(simulation.now, WEEK));
    assert_eq!(
        (histories.len(), old.map(Object::is_snapshot).collect::<Vec<_>>()),
        (1, vec![true])
    );
}

#[test]
fn nothing_is_deleted_by_one_wrong_clock_or_of_another_store() {
    let simulation = || Simulation::run(&days(5));
    let years = 100_000 * HOUR;
    let mut store_ahead = simulation();
    store_ahead.now = Timestamp::from_micros(store_ahead.now.as_micros() + years);
    assert_eq!(retained(&store_ahead, WEEK), []);
    let mut storage_ahead = simulation();
    storage_ahead.objects.last_mut().unwrap().written = store_ahead.now;
    assert_eq!(retained(&storage_ahead, WEEK), []);

    // A branch, and then a late object of the history that it left.
    let mut beside = Simulation::run(
        &[days(20), vec![Step::Write(2), Step::Branch(1), Step::Write(1)]].concat(),
    );
    let left = histories(&beside.objects)[1].end.clone();
    beside.objects.iter_mut().find(|object| **object == left).unwrap().written =
        minus(beside.now, Duration::from_micros(1));
    let all = histories(&beside.objects);
    assert!(matches!(
        select(&all, Wanted::default(), &beside.positions),
        Err(Obstacle::SideBySide(..))
    ));

    let mut shared = Simulation::run(&days(30));
    let first = shared.objects.iter().filter(|object| object.is_snapshot()).nth(1).unwrap();
    let foreign = Object {
        store: "another".into(),
        last: RecordId { number: 1, run: u64::MAX },
        ..first.clone()
    };
    shared.objects.push(foreign.clone());
    assert!(!retained(&shared, WEEK).contains(&foreign));
}

/// `cp -r` and `aws s3 sync` give all objects new dates, folder by folder.
#[test]
fn in_a_copy_of_an_archive_an_abandoned_branch_is_not_taken_for_the_newest() {
    let mut copy = Simulation::run(&[days(3), vec![Step::Branch(2)], days(2)].concat());
    let abandoned = histories(&copy.objects)[1].id();
    copy.objects
        .iter_mut()
        .filter(|object| object.last.run == abandoned.0)
        .for_each(|object| object.written = copy.now.plus_seconds(60));
    assert!(
        restored(&copy, &copy.objects, Wanted::default())
            .is_err_and(|obstacle| obstacle.starts_with("SideBySide"))
    );
    assert!(restored(&copy, &copy.objects, at(Moment::Revision(Revision(1)), None)).is_ok());
}
