//! Decides whether the fields of hashes may get TTLs. Nodes do not know each other's versions, so
//! the operator of an existing store enables field TTLs with a migration (`schema/mod.rs`). Until
//! then, each node polls for the row that the migration inserts.

use std::sync::Arc;

use kvstore_storage::{RejectionReason, StoreError, StoreState};

use super::{
    background::PeriodicJob,
    pool::{ConnectionPool, retried},
    rows,
};

const NO_FIELD_TTLS: StoreError = StoreError::NotSupported(
    "field TTLs and functions are not enabled in this database; upgrade every node, and then run \
     `kvstore migrate --storage postgres --enable-field-ttls`",
);

pub(super) struct FieldTtlMonitor(pub(super) Arc<ConnectionPool>);

impl PeriodicJob for FieldTtlMonitor {
    const NAME: &str = "check whether field TTLs are enabled";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let Self(pool) = self;
        if pool.features().has_field_ttls() {
            return Ok(());
        }

        let row =
            retried!(pool, pooled => pooled.query_one(&pooled.statements.has_field_ttls, &[]))?;
        let is_enabled: bool = rows::column(&row, 0)?;
        if is_enabled {
            pool.features().record_field_ttls();
            tracing::info!("field TTLs are now enabled");
        }
        Ok(())
    }
}

pub(super) fn check_field_ttls(pool: &ConnectionPool) -> Result<(), StoreError> {
    if pool.features().has_field_ttls() {
        return Ok(());
    }

    // A node that started during an outage has not been able to look yet.
    if pool.availability().state() == StoreState::Unreachable {
        return Err(RejectionReason::DatabaseUnavailable.into());
    }
    Err(NO_FIELD_TTLS)
}
