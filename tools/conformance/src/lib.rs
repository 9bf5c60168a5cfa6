//! The conformance suite for every backend: small named cases, each of which cites the clauses of the
//! [`contract`](kvstore_storage::contract) that it holds a store to.
//!
//! A backend brings a [`Fixture`]; [`run_all`] gives a fresh one to each case. The suite treats a store as a black box: it knows
//! no backend, and engines are held to their own clauses in [`engine`].

#![expect(
    clippy::indexing_slicing,
    reason = "a suite of tests: an index out of range fails the case that did it"
)]

mod atomicity;
mod changes;
mod check;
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
    check::CaseError,
    clauses::CLAUSES,
    harness::{
        EAGER_RECLAIM_INTERVAL, PERSISTENCE_CLAUSES, START, assert_passed, run_suite,
        unproven_store_clauses,
    },
    report::{CaseResult, CaseVerdict, ConformanceReport},
    runner::{run_all, run_named},
};
use kvstore_storage::{Checkpoint, ManualClock, Store};

/// A backend under test, with data of its own that no other case sees.
#[async_trait]
pub trait Fixture: Send + Sync + 'static {
    /// The backend's name, for the report.
    fn name(&self) -> &str;

    /// The clock that the store runs on.
    fn clock(&self) -> &ManualClock;

    /// The store, open and empty at the first call; later calls give the same store.
    async fn store(&self) -> Result<Arc<dyn Store>, CaseError>;

    /// Shuts the store down and opens the same data again. `None` where the backend keeps nothing.
    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError>;

    /// Opens the data as a crash of the process at this moment would leave it: without a shutdown. `None` where that can't be had.
    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError>;

    /// Opens another node on the same data, beside the first. `None` where one node owns its data.
    async fn second_node(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }

    /// Ends what a case leaves, its data included. The case's stores have been dropped.
    async fn close(&self) -> Result<(), CaseError> {
        Ok(())
    }

    /// Opens a store from the files of a checkpoint, beside the one that it was taken from. `None` where that can't be had.
    async fn open_checkpoint(
        &self,
        _checkpoint: Checkpoint,
    ) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }
}

/// Makes a fresh fixture for a case.
pub type Factory<'a> = &'a (dyn Fn() -> Arc<dyn Fixture> + Send + Sync);

type CaseFuture = Pin<Box<dyn Future<Output = Result<(), CaseError>> + Send>>;

/// A case of the suite.
#[derive(Clone, Copy)]
pub struct Case {
    /// What the store must do, as a name.
    pub name: &'static str,
    /// The clauses that it holds the store to.
    pub clauses: &'static [&'static str],
    run: fn(test_store::TestStore) -> CaseFuture,
}

/// Every case, in the order in which they run.
#[must_use]
pub fn cases() -> Vec<Case> {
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
