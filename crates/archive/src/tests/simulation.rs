//! Simulates the objects that a sequence of servers writes to an archive, and records the true
//! ancestry of every log record.

use std::{collections::HashMap, sync::Arc};

use kvstore_storage::{Position, RecordId};
use kvstore_types::Timestamp;
use proptest::prelude::*;

use crate::{
    object::{ArchiveObject, ObjectKind},
    selection::LogObjectPositions,
};

/// One hour in microseconds.
pub(super) const HOUR: i64 = 3_600_000_000;

#[derive(Debug, Clone, Copy)]
pub(super) enum SimulationStep {
    /// Writes this many records and uploads them as one object.
    Write(u64),
    /// Like `Write`, but the first record is uploaded twice: once on its own, as if the response to
    /// that upload was lost, and then together with the other records.
    WriteWithRetry(u64),
    Snapshot,
    Restart,
    /// Advances the clock by this many hours.
    Wait(i64),
    /// Loses some records across a restart, and then takes a snapshot.
    Gap,
    /// Goes back this many records, as after a restore or a disk rollback, and then writes a
    /// record.
    Branch(usize),
}

pub(super) fn steps() -> impl Strategy<Value = Vec<SimulationStep>> {
    let step = prop_oneof![
        5 => (1..4_u64).prop_map(SimulationStep::Write),
        1 => (2..4_u64).prop_map(SimulationStep::WriteWithRetry),
        3 => Just(SimulationStep::Snapshot),
        2 => Just(SimulationStep::Restart),
        4 => (1..100_i64).prop_map(SimulationStep::Wait),
        1 => Just(SimulationStep::Gap),
        1 => (0..8_usize).prop_map(SimulationStep::Branch),
    ];
    prop::collection::vec(step, 0..30)
}

pub(super) struct ArchiveSimulation {
    pub(super) objects: Vec<ArchiveObject>,
    pub(super) positions: LogObjectPositions,
    pub(super) store: Arc<str>,
    pub(super) now: Timestamp,
    pub(super) archived: RecordId,
    /// Each record with the time at which the simulated server wrote it. The record was the
    /// server's latest state from that time until the next entry.
    pub(super) served: Vec<(Timestamp, RecordId)>,
    /// The predecessor and position of each record, by record number and incarnation.
    records: HashMap<(u64, u64), (Option<RecordId>, Position)>,
    incarnation: u64,
}

impl ArchiveSimulation {
    /// Runs the steps. The simulation starts with a snapshot of an empty store, and ends with a
    /// write and a snapshot, which is when retention would run.
    pub(super) fn run(steps: &[SimulationStep]) -> Self {
        let now = Timestamp::from_micros(1_000 * HOUR);
        let records =
            HashMap::from([((0, 0), (None, Position { stamp: now, ..Position::default() }))]);
        let (objects, positions, archived, served) = Default::default();
        let mut simulation = Self {
            objects,
            positions,
            store: "store".into(),
            now,
            archived,
            served,
            records,
            incarnation: 1,
        };
        [SimulationStep::Snapshot]
            .iter()
            .chain(steps)
            .chain(&[SimulationStep::Write(1), SimulationStep::Snapshot])
            .for_each(|step| simulation.apply(*step));
        simulation
    }

    /// Returns a record followed by all of its ancestors.
    pub(super) fn ancestry(&self, record: RecordId) -> impl Iterator<Item = RecordId> {
        std::iter::successors(Some(record), |record| {
            self.records[&(record.number, record.incarnation)].0
        })
    }

    pub(super) fn position(&self, record: RecordId) -> Position {
        self.records[&(record.number, record.incarnation)].1
    }

    fn apply(&mut self, step: SimulationStep) {
        let before = self.archived;
        match step {
            SimulationStep::Write(count) | SimulationStep::WriteWithRetry(count) => {
                let records = self.write(before, count);
                if matches!(step, SimulationStep::WriteWithRetry(_)) {
                    self.upload(before, &records[..1]);
                }
                self.upload(before, &records);
            }
            SimulationStep::Snapshot => self.put(ObjectKind::Snapshot { taken: self.now }, before),
            SimulationStep::Restart => self.incarnation += 1,
            SimulationStep::Wait(hours) => {
                self.now = Timestamp::from_micros(self.now.as_micros() + hours * HOUR)
            }
            SimulationStep::Gap => {
                let lost = self.write(before, 2)[1];
                self.incarnation += 1;
                let end = self.write(lost, 1)[0];
                self.put(ObjectKind::Gap { before }, end);
                self.apply(SimulationStep::Snapshot);
            }
            SimulationStep::Branch(back) => {
                let is_archived =
                    |record: &RecordId| self.objects.iter().any(|object| object.covers(*record));
                self.archived = self
                    .ancestry(before)
                    .filter(is_archived)
                    .take(back + 1)
                    .last()
                    .unwrap_or(before);
                self.incarnation += 1;
                if back % 2 == 0 {
                    self.store = format!("restored-{}", self.incarnation).into();
                }
                self.apply(SimulationStep::Write(1));
            }
        }
    }

    fn write(&mut self, mut before: RecordId, count: u64) -> Vec<RecordId> {
        let mut write = || {
            self.now = self.now.plus_seconds(1);
            let record = RecordId { number: before.number + 1, incarnation: self.incarnation };
            let position =
                Position { revision: self.position(before).revision.next(), stamp: self.now };
            self.records.insert(
                (record.number, record.incarnation),
                (Some(std::mem::replace(&mut before, record)), position),
            );
            self.served.push((self.now, record));
            record
        };
        (0..count).map(|_| write()).collect()
    }

    fn upload(&mut self, before: RecordId, records: &[RecordId]) {
        let positions: Vec<_> = records.iter().map(|record| self.position(*record)).collect();
        self.put(ObjectKind::Log { before, lowest: positions[0] }, records[records.len() - 1]);
        self.positions.insert(self.objects[self.objects.len() - 1].to_string(), positions);
    }

    fn put(&mut self, kind: ObjectKind, last: RecordId) {
        self.now = self.now.plus_seconds(1);
        self.objects.push(ArchiveObject {
            written: self.now,
            ..ArchiveObject::new(&self.store, kind, last, self.position(last))
        });
        self.archived = last;
    }
}
