//! The conformance suite that every backend must pass. It consists of small named cases, each of
//! which cites the clauses of the [`contract`](kvstore_storage::contract) that it verifies.
//!
//! A backend provides a [`Fixture`], and calls [`run_suite`] and [`run_large_cases`], which create
//! a fresh fixture for each case. The suite treats a store as a black box. The clauses for storage
//! engines are tested separately in [`engine`].

#![expect(
    clippy::indexing_slicing,
    reason = "this is a test suite, so an out-of-range index only fails the current case"
)]

mod assertions;
mod atomicity;
mod changes;
mod checkpoints;
mod checks;
mod clauses;
mod conditions;
pub mod data_dirs;
mod durability;
pub mod engine;
mod expiry;
mod harness;
mod idempotency;
mod nodes;
mod paging;
mod patches;
mod racing;
mod ranges;
mod reading;
mod report;
mod restoring;
mod runner;
mod test_store;
mod versions;

use std::{future::Future, pin::Pin, sync::Arc};

use async_trait::async_trait;

pub use self::{
    assertions::CaseError,
    clauses::CLAUSES,
    harness::{
        EAGER_RECLAIM_INTERVAL, PERSISTENCE_CLAUSES, START, assert_passed, run_large_cases,
        run_sample, run_suite, unproven_store_clauses,
    },
    report::{CaseResult, CaseVerdict, ConformanceReport},
    runner::run_named,
};
use kvstore_storage::{Checkpoint, ManualClock, Store};

/// A backend under test, with its own data that no other case can see.
#[async_trait]
pub trait Fixture: Send + Sync + 'static {
    /// Returns the backend's name for the report.
    fn name(&self) -> &str;

    /// Returns the clock that the store uses.
    fn clock(&self) -> &ManualClock;

    /// Returns the store. The first call opens an empty store, and later calls return the same one.
    async fn store(&self) -> Result<Arc<dyn Store>, CaseError>;

    /// Shuts the store down and reopens the same data. Returns `None` if the backend is not
    /// persistent.
    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError>;

    /// Opens the data as a process crash would leave it now, without a shutdown. Returns `None` if
    /// the backend cannot simulate a crash.
    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError>;

    /// Opens a second node on the same data. Returns `None` if the backend does not support several
    /// nodes.
    async fn second_node(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }

    /// Cleans up after a case, including its data. The case's stores have already been dropped.
    async fn close(&self) -> Result<(), CaseError> {
        Ok(())
    }

    /// Opens a separate store from the files of a checkpoint. Returns `None` if the backend does
    /// not support this.
    async fn open_checkpoint(
        &self,
        _checkpoint: Checkpoint,
    ) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }
}

/// Creates a fresh fixture for a case.
pub type FixtureFactory<'a> = &'a (dyn Fn() -> Arc<dyn Fixture> + Send + Sync);

type CaseFuture = Pin<Box<dyn Future<Output = Result<(), CaseError>> + Send>>;

/// A test case of the suite.
#[derive(Clone, Copy)]
pub struct ConformanceCase {
    /// The name, which describes the expected behavior.
    pub name: &'static str,
    /// The contract clauses that the case verifies.
    pub clauses: &'static [&'static str],
    run: fn(test_store::TestStore) -> CaseFuture,
}

/// Returns all cases in the order in which they run.
#[must_use]
pub fn cases() -> Vec<ConformanceCase> {
    [
        atomicity::CASES,
        racing::CASES,
        reading::CASES,
        ranges::CASES,
        paging::CASES,
        conditions::CASES,
        checks::CASES,
        patches::CASES,
        versions::CASES,
        expiry::CASES,
        idempotency::CASES,
        durability::CASES,
        checkpoints::CASES,
        restoring::CASES,
        nodes::CASES,
        changes::CASES,
    ]
    .concat()
}
