//! The conformance fixture for a store with a deliberate fault.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_conformance::{CaseError, Fixture, START};
use kvstore_storage::{ManualClock, Store};

use super::{faulty::StoreWithFault, store_fault::StoreFault};

/// A fixture that wraps the reference model with a fault and has its own clock.
pub(super) struct FaultyFixture {
    fault: StoreFault,
    clock: Arc<ManualClock>,
    store: Arc<dyn Store>,
}

impl FaultyFixture {
    pub(super) fn of(fault: StoreFault) -> Arc<Self> {
        let clock = Arc::new(ManualClock::at(START));
        let store = Arc::new(StoreWithFault::on(clock.clone(), fault));
        Arc::new(Self { fault, clock, store })
    }
}

#[async_trait]
impl Fixture for FaultyFixture {
    fn name(&self) -> &str {
        "a faulty store"
    }

    fn clock(&self) -> &ManualClock {
        &self.clock
    }

    async fn store(&self) -> Result<Arc<dyn Store>, CaseError> {
        Ok(Arc::clone(&self.store))
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let empty =
            || Arc::new(StoreWithFault::on(self.clock.clone(), self.fault)) as Arc<dyn Store>;
        Ok((self.fault == StoreFault::LosesEverythingAtReopening).then(empty))
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let empty =
            || Arc::new(StoreWithFault::on(self.clock.clone(), self.fault)) as Arc<dyn Store>;
        Ok((self.fault == StoreFault::LosesEverythingInACrash).then(empty))
    }
}
