//! Property tests of histories, selection and retention, using archives written by simulated
//! servers.

mod large_listing;
mod simulation;

use std::{collections::HashSet, time::Duration};

use kvstore_storage::RecordId;
use kvstore_types::{Revision, Timestamp};
use proptest::prelude::*;

use self::simulation::{ArchiveSimulation, HOUR, SimulationStep, steps};
use crate::{
    history::{HistoryId, histories},
    object::ArchiveObject,
    point_in_time::PointInTime,
    restore_plan::plan_restore,
    retention::{RetentionContext, expired},
    selection::{RestoreRequest, SelectionError, select},
    time::minus,
};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// Returns the last record of a restore, and asserts that its plan replays exactly the ancestors of
/// that record.
fn restored(
    simulation: &ArchiveSimulation,
    objects: &[ArchiveObject],
    request: RestoreRequest,
) -> Result<RecordId, String> {
    let histories = histories(objects);
    let target =
        select(&histories, request, &simulation.positions).map_err(|error| format!("{error:?}"))?;
    let plan = plan_restore(&target, &HashSet::new()).expect("a plan for the selected target");
    let mut replayed = vec![plan.snapshot.last];
    for (object, last) in plan.log {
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

fn expired_objects(simulation: &ArchiveSimulation, keep: Duration) -> Vec<ArchiveObject> {
    let context = RetentionContext {
        record: simulation.archived,
        stores: &[simulation.store.to_string()],
        now: simulation.now,
        keep,
        is_intact: &|_| true,
    };
    expired(&histories(&simulation.objects), &context).into_iter().cloned().collect()
}

fn without(objects: &[ArchiveObject], deleted: &[ArchiveObject]) -> Vec<ArchiveObject> {
    objects.iter().filter(|object| !deleted.contains(object)).cloned().collect()
}

fn at(point: PointInTime, history: Option<HistoryId>) -> RestoreRequest {
    RestoreRequest { at: Some(point), history, replays_from: None }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn newest_branch_is_selected_regardless_of_listing_order(steps in steps(), rotation in 0..100_usize) {
        let mut simulation = ArchiveSimulation::run(&steps);
        let rotation = rotation % simulation.objects.len();
        simulation.objects.rotate_left(rotation);
        prop_assert_eq!(restored(&simulation, &simulation.objects, RestoreRequest::default()), Ok(simulation.archived));
        for history in histories(&simulation.objects) {
            prop_assert!(history.holes().iter().all(|hole| hole.is_marked));
        }
    }

    #[test]
    fn point_in_time_selects_the_last_record_at_or_before_it(steps in steps()) {
        let simulation = ArchiveSimulation::run(&steps);
        let has_gaps = steps.iter().any(|step| matches!(step, SimulationStep::Gap));
        for history in histories(&simulation.objects) {
            let ancestors: Vec<_> = simulation.ancestry(history.end.last).collect();
            for position in ancestors.iter().map(|record| simulation.position(*record)) {
                let (time, revision) = (position.stamp.next(), position.revision);
                let by_time = ancestors.iter().find(|record| simulation.position(**record).stamp <= time);
                let by_revision = ancestors.iter().find(|record| simulation.position(**record).revision <= revision);
                for (point, expected) in [(PointInTime::Time(time), by_time), (PointInTime::Revision(revision), by_revision)] {
                    match restored(&simulation, &simulation.objects, at(point, Some(history.id()))) {
                        Err(error) => prop_assert!(has_gaps && error == "InGap", "{point}: {error}"),
                        found => prop_assert_eq!(found.ok(), expected.copied(), "{}", point),
                    }
                }
            }
        }
    }

    #[test]
    fn time_without_a_history_restores_the_served_state_or_fails(steps in steps()) {
        let simulation = ArchiveSimulation::run(&steps);
        for (time, served) in &simulation.served {
            match restored(&simulation, &simulation.objects, at(PointInTime::Time(*time), None)) {
                Ok(record) => prop_assert_eq!(record, *served),
                Err(error) => prop_assert!(error == "InGap" || error.starts_with("AmbiguousPointInTime"), "{error}"),
            }
        }
    }

    #[test]
    fn retention_preserves_every_point_in_time_in_the_window(steps in steps(), hours in 1..200_u64, cut in 0..100_usize) {
        let (simulation, keep) = (ArchiveSimulation::run(&steps), Duration::from_secs(hours * 3_600));
        let deleted = expired_objects(&simulation, keep);
        let (before, oldest) = (histories(&simulation.objects), minus(simulation.now, keep));
        // Also test a server that crashed partway through the deletions.
        for left in [deleted.len(), cut % (deleted.len() + 1)].map(|count| without(&simulation.objects, &deleted[..count])) {
            let served_at_oldest = simulation.served.iter().rfind(|(time, _)| *time <= oldest).map(|(_, record)| (oldest, *record));
            for (time, record) in simulation.served.iter().copied().filter(|(time, _)| *time >= oldest).chain(served_at_oldest) {
                let request = |history: &crate::history::ArchivedHistory<'_>| at(PointInTime::Time(time), Some(history.id()));
                let restores_record = |objects, history| restored(&simulation, objects, request(history)) == Ok(record);
                let was_restorable = before.iter().any(|history| restores_record(&simulation.objects, history));
                prop_assert!(!was_restorable || before.iter().any(|history| restores_record(&left, history)), "{record:?} is lost");
            }
            prop_assert_eq!(restored(&simulation, &left, RestoreRequest::default()), Ok(simulation.archived));
        }
        let left = without(&simulation.objects, &deleted);
        let after = histories(&left);
        prop_assert!(after[0].snapshots().count() >= before[0].snapshots().count().min(2));
        prop_assert!(after.iter().flat_map(|history| history.holes()).all(|hole| hole.is_marked), "retention created a hole");
    }

    #[test]
    fn lost_log_object_is_never_skipped(steps in steps(), lost in 0..100_usize) {
        let simulation = ArchiveSimulation::run(&steps);
        let log: Vec<_> = simulation.objects.iter().filter(|object| object.is_log()).cloned().collect();
        let left = without(&simulation.objects, std::slice::from_ref(&log[lost % log.len()]));
        // `restored` checks the replayed records against the true ancestry.
        let newest = restored(&simulation, &left, RestoreRequest::default());
        prop_assert!(newest.is_err() || newest == Ok(simulation.archived), "{newest:?}");
        for (time, _) in &simulation.served {
            let _ = restored(&simulation, &left, at(PointInTime::Time(*time), None));
        }
    }
}

fn days(count: usize) -> Vec<SimulationStep> {
    (0..count)
        .flat_map(|_| {
            [SimulationStep::Write(2), SimulationStep::Snapshot, SimulationStep::Wait(24)]
        })
        .collect()
}

#[test]
fn retention_keeps_one_old_snapshot_and_deletes_an_old_abandoned_branch() {
    let simulation =
        ArchiveSimulation::run(&[days(3), vec![SimulationStep::Branch(2)], days(20)].concat());
    let left = without(&simulation.objects, &expired_objects(&simulation, WEEK));
    let histories = histories(&left);
    let old = left.iter().filter(|object| object.written < minus(simulation.now, WEEK));
    assert_eq!(
        (histories.len(), old.map(ArchiveObject::is_snapshot).collect::<Vec<_>>()),
        (1, vec![true])
    );
}

#[test]
fn retention_ignores_one_wrong_clock_and_spares_other_stores() {
    let simulation = || ArchiveSimulation::run(&days(5));
    let years = 100_000 * HOUR;
    let mut kvstore_clock_ahead = simulation();
    kvstore_clock_ahead.now = Timestamp::from_micros(kvstore_clock_ahead.now.as_micros() + years);
    assert_eq!(expired_objects(&kvstore_clock_ahead, WEEK), []);
    let mut object_store_clock_ahead = simulation();
    object_store_clock_ahead.objects.last_mut().unwrap().written = kvstore_clock_ahead.now;
    assert_eq!(expired_objects(&object_store_clock_ahead, WEEK), []);

    // Create a branch, and then a late upload to the history that it branched off.
    let mut concurrent = ArchiveSimulation::run(
        &[
            days(20),
            vec![SimulationStep::Write(2), SimulationStep::Branch(1), SimulationStep::Write(1)],
        ]
        .concat(),
    );
    let old_history_end = histories(&concurrent.objects)[1].end.clone();
    concurrent.objects.iter_mut().find(|object| **object == old_history_end).unwrap().written =
        minus(concurrent.now, Duration::from_micros(1));
    let all = histories(&concurrent.objects);
    assert!(matches!(
        select(&all, RestoreRequest::default(), &concurrent.positions),
        Err(SelectionError::AmbiguousNewestHistory(..))
    ));

    let mut shared = ArchiveSimulation::run(&days(30));
    let first = shared.objects.iter().filter(|object| object.is_snapshot()).nth(1).unwrap();
    let foreign = ArchiveObject {
        store: "another".into(),
        last: RecordId { number: 1, incarnation: u64::MAX },
        ..first.clone()
    };
    shared.objects.push(foreign.clone());
    assert!(!expired_objects(&shared, WEEK).contains(&foreign));
}

/// `cp -r` and `aws s3 sync` give all objects new modification times, one directory at a time.
#[test]
fn copied_archive_does_not_default_to_an_abandoned_branch() {
    let mut copy =
        ArchiveSimulation::run(&[days(3), vec![SimulationStep::Branch(2)], days(2)].concat());
    let abandoned = histories(&copy.objects)[1].id();
    copy.objects
        .iter_mut()
        .filter(|object| object.last.incarnation == abandoned.0)
        .for_each(|object| object.written = copy.now.plus_seconds(60));
    assert!(
        restored(&copy, &copy.objects, RestoreRequest::default())
            .is_err_and(|error| error.starts_with("AmbiguousNewestHistory"))
    );
    assert!(restored(&copy, &copy.objects, at(PointInTime::Revision(Revision(1)), None)).is_ok());
}
