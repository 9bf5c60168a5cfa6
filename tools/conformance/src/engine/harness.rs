//! The fixture trait, the case type and the test harness of the engine suite.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use kvstore_embedded::{Engine, PreparedWrite, ReadTier};
use kvstore_types::{Applied, Entry, Header, Item, Key, Outcome, Projection, Revision, Timestamp};

use crate::{CaseError, test_store};

/// An engine under test, with its own data that no other case can see.
pub trait EngineFixture: Send + Sync + 'static {
    /// Returns the engine's name for the report.
    fn name(&self) -> &str;

    /// Opens the engine. It is empty on the first call and has its persisted data on later calls.
    /// The previous instance has already been dropped.
    ///
    /// # Errors
    /// Fails if the engine cannot be opened.
    fn open(&self) -> Result<Arc<dyn Engine>, CaseError>;

    /// Returns whether the engine's contents survive reopening.
    fn is_persistent(&self) -> bool;

    /// Returns a new, unused path on the engine's file system.
    fn new_path(&self) -> PathBuf;

    /// Opens a separate engine from a checkpoint. This may move the checkpoint's files.
    fn open_checkpoint(&self, path: &Path) -> Result<Arc<dyn Engine>, CaseError>;
}

/// A test case of the engine suite.
#[derive(Clone, Copy)]
pub struct EngineCase {
    /// The name, which describes the expected behavior.
    pub name: &'static str,
    /// The contract clauses that the case verifies.
    pub clauses: &'static [&'static str],
    pub(super) run: fn(EngineHarness) -> Result<(), CaseError>,
}

/// Defines a module's list of cases.
macro_rules! engine_cases {
    ($($name:ident: [$($clause:literal),+]),+ $(,)?) => {
        pub(super) const CASES: &[$crate::engine::harness::EngineCase] = &[
            $($crate::engine::harness::EngineCase { name: stringify!($name), clauses: &[$($clause),+], run: $name }),+
        ];
    };
}
pub(super) use engine_cases;

/// Wraps an engine under test and provides helper methods for the cases.
pub(super) struct EngineHarness {
    pub(super) engine: Arc<dyn Engine>,
    /// This field must be dropped last, because it owns the engine's directory.
    fixture: Arc<dyn EngineFixture>,
}

/// The time at which every case starts.
pub(super) const START: Timestamp = Timestamp::from_micros(1_000_000_000_000_000);

impl EngineHarness {
    pub(super) fn open(fixture: Arc<dyn EngineFixture>) -> Result<Self, CaseError> {
        let engine = fixture.open()?;
        Ok(Self { fixture, engine })
    }

    pub(super) fn reopen(self) -> Result<Self, CaseError> {
        let Self { fixture, engine } = self;
        if !fixture.is_persistent() {
            return Err(CaseError::Skipped("the engine is not persistent"));
        }
        engine.flush()?;
        drop(engine);
        Self::open(fixture)
    }

    pub(super) fn checkpoint(&self) -> Result<PathBuf, CaseError> {
        if !self.fixture.is_persistent() {
            return Err(CaseError::Skipped("the engine is not persistent"));
        }
        let path = self.fixture.new_path();
        self.engine.checkpoint(&path)?;
        Ok(path)
    }

    pub(super) fn open_checkpoint(&self, path: &Path) -> Result<Self, CaseError> {
        Ok(Self { engine: self.fixture.open_checkpoint(path)?, fixture: Arc::clone(&self.fixture) })
    }

    pub(super) fn set_meta(&self, name: &str, value: &[u8]) -> Result<(), CaseError> {
        Ok(self.engine.set_stamp(self.engine.position().stamp, &[(name, value)])?)
    }

    /// Applies a group of batches, each with an optional idempotency key.
    pub(super) fn apply_group(
        &self,
        batches: Vec<(Vec<Item>, Option<&str>)>,
    ) -> Result<Vec<Outcome>, CaseError> {
        let proposals = batches
            .into_iter()
            .map(|(items, key)| proposal(items, key))
            .collect::<Result<Vec<_>, _>>()?;
        let outcomes = self.engine.apply(&proposals, START)?;
        Ok(outcomes.into_iter().collect::<Result<_, _>>()?)
    }

    /// Applies one batch, and fails the case if the batch is not applied.
    pub(super) fn apply(&self, items: Vec<Item>) -> Result<Applied, CaseError> {
        let outcome = self
            .apply_group(vec![(items, None)])?
            .pop()
            .ok_or_else(|| CaseError::Failed("no outcome".into()))?;
        test_store::applied(outcome)
    }

    pub(super) fn put(&self, key: &str, value: impl Into<Vec<u8>>) -> Result<Header, CaseError> {
        let applied = self.apply(vec![test_store::put(key, value)])?;
        applied
            .items
            .first()
            .and_then(|item| item.header)
            .ok_or_else(|| CaseError::Failed(format!("a put of {key:?} returned no header")))
    }

    /// Reads a key at the given time. Like a store, it tries memory first and then the disk.
    pub(super) fn get_at(&self, key: &str, now: Timestamp) -> Result<Option<Entry>, CaseError> {
        let key = Key::new(key)?;
        match self.engine.get(&key, Projection::Full, now, ReadTier::Memory) {
            Err(kvstore_storage::EngineError::WouldBlock) => {
                Ok(self.engine.get(&key, Projection::Full, now, ReadTier::Disk)?)
            }
            from_memory => Ok(from_memory?),
        }
    }

    pub(super) fn get(&self, key: &str) -> Result<Option<Entry>, CaseError> {
        self.get_at(key, START)
    }

    pub(super) fn value(&self, key: &str) -> Result<Option<Bytes>, CaseError> {
        Ok(self.get(key)?.and_then(|entry| entry.value))
    }

    pub(super) fn revision(&self, key: &str) -> Result<Revision, CaseError> {
        Ok(self.get(key)?.map(|entry| entry.header.revision).unwrap_or_default())
    }

    /// Returns all entries that are visible at `START`.
    pub(super) fn contents(&self) -> Result<Vec<Entry>, CaseError> {
        Ok(self
            .engine
            .read_range(
                &kvstore_types::RangeQuery::of(kvstore_types::KeyRange::all()),
                START,
                ReadTier::Disk,
            )?
            .value
            .entries)
    }
}

pub(super) fn proposal(
    items: Vec<Item>,
    idempotency: Option<&str>,
) -> Result<PreparedWrite, CaseError> {
    Ok(PreparedWrite::new(test_store::batch(items, idempotency)?, None))
}
