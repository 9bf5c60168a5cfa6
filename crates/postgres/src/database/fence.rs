//! Stores the fence, which tells all nodes whether they may use the Redis cache in front of this
//! store. [`crate::redis_cache`] describes the protocol and its terms.
//!
//! The fence has one row, and each node that has joined it has another. A heartbeat stores the
//! node's agreement and increments a counter in the node's row, so that other nodes can tell when
//! the node has stopped.
//!
//! Each fence operation that writes is a transaction that locks the fence row. An operation that
//! opens the fence reads the node rows after it has acquired that lock. If a node joins
//! concurrently, either the operation sees the node's row or the node sees the open fence.

use std::sync::Arc;

use kvstore_storage::{
    Fence, FenceAgreement, FenceNode, FenceOperation, NodeId, RejectionReason, StoreError,
};
use tokio_postgres::Row;

use super::{
    errors::query::QueryError,
    pool::{
        ConnectionPool,
        connection::{DatabaseConnection, with_response_timeout},
        pooling_mode::TransactionKind,
        retried,
    },
    rows::{self, bigint},
    store_clock::PostgresStoreClock,
};

/// The columns of `fence_read.sql`.
const STORE_ID: usize = 0;
const EPOCH: usize = 1;
const IS_OPEN: usize = 2;
const INSTANCE: usize = 3;
/// The database's clock. The next column holds the store time that is saved in `kv_meta`, and has
/// no constant because `PostgresStoreClock::read` reads both columns.
const CLOCK: usize = 4;
/// The incarnation of the database server.
const SERVER: usize = 6;
const DATABASE_OID: usize = 7;

/// The columns of `fence_nodes.sql`.
const NODE_ID: usize = 0;
const NODE_HEARTBEATS: usize = 1;
const NODE_AGREED_EPOCH: usize = 2;
const NODE_AGREED_INSTANCE: usize = 3;

/// Runs operations on the tables `kv_fence` and `kv_fence_nodes`.
pub(super) struct FenceTables {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
}

impl FenceTables {
    pub(super) fn new(pool: &Arc<ConnectionPool>, clock: &Arc<PostgresStoreClock>) -> Self {
        Self { pool: Arc::clone(pool), clock: Arc::clone(clock) }
    }

    pub(super) async fn run(
        &self,
        node: NodeId,
        operation: &FenceOperation,
    ) -> Result<Fence, StoreError> {
        self.pool.retry_lock_timeouts(|| self.run_once(node, operation)).await
    }

    async fn run_once(
        &self,
        node: NodeId,
        operation: &FenceOperation,
    ) -> Result<Fence, StoreError> {
        if *operation == FenceOperation::Read {
            let row = retried!(self.pool, pooled => pooled.query_one(&pooled.statements.fence_read, &[]))?;
            return self.parse_fence(&row, &[]);
        }

        let mut pooled = self.pool.get().await?;
        let warnings_before = pooled.warnings();
        pooled.mark_in_transaction();
        // A COMMIT that is waiting for a standby must not be canceled, because it would become
        // visible but could still be lost in a failover.
        pooled.mark_committing();

        let result = with_response_timeout(run_transaction(&pooled, node, operation)).await;
        let (fence, nodes) = pooled.check_result(result).map_err(QueryError::into_store_error)?;
        // The server sends a warning if a standby did not confirm the commit. A failover could then
        // undo the operation.
        if pooled.warnings() != warnings_before {
            return Err(RejectionReason::DatabaseUnavailable
                .caused_by("the database did not confirm a cache fence operation"));
        }

        pooled.mark_finished();
        self.parse_fence(&fence, &nodes)
    }

    fn parse_fence(&self, fence: &Row, nodes: &[Row]) -> Result<Fence, StoreError> {
        let server = rows::number(fence, SERVER)?;
        self.pool.record_server(server);

        let store_id = rows::number(fence, STORE_ID)?;
        let database_oid = rows::number(fence, DATABASE_OID)?;
        Ok(Fence {
            store: store_identity([store_id, database_oid, server]),
            server,
            epoch: rows::number(fence, EPOCH)?,
            open: rows::column(fence, IS_OPEN)?,
            instance: rows::column(fence, INSTANCE)?,
            now: self.clock.read(fence, CLOCK)?.at,
            nodes: nodes.iter().map(parse_node).collect::<Result<_, _>>()?,
        })
    }
}

/// Combines the random store ID, the database's OID and the server's start time into an identifier
/// for one database on one server incarnation. No single value is enough. A restored dump has the
/// same store ID as its source, a copy within the same server has the same start time, and a copy
/// of the files differs only in the start time.
fn store_identity(parts: [u64; 3]) -> u64 {
    // Multiplying by an odd number loses no information, and the golden ratio constant spreads
    // small differences across all bits.
    parts
        .into_iter()
        .fold(0, |all: u64, part| (all.rotate_left(32) ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Applies an operation under the fence's row lock. Returns the fence row and the node rows.
async fn run_transaction(
    connection: &DatabaseConnection,
    node: NodeId,
    operation: &FenceOperation,
) -> Result<(Row, Vec<Row>), tokio_postgres::Error> {
    let statements = &*connection.statements;
    connection.begin_transaction(TransactionKind::Write).await?;
    connection.query_one(&statements.fence_lock, &[]).await?;

    apply_operation(connection, node, operation).await?;
    let fence = connection.query_one(&statements.fence_read, &[]).await?;
    let nodes = connection.query(&statements.fence_nodes, &[]).await?;

    // The outcome of a lost COMMIT does not matter, because fence operations are safe to retry.
    connection.client.batch_execute("COMMIT").await?;
    Ok((fence, nodes))
}

async fn apply_operation(
    connection: &DatabaseConnection,
    node: NodeId,
    operation: &FenceOperation,
) -> Result<(), tokio_postgres::Error> {
    let statements = &*connection.statements;
    let node = signed(node);

    match operation {
        FenceOperation::Read => {}
        FenceOperation::Heartbeat { agreed } => {
            write_heartbeat(connection, node, agreed.as_ref()).await?;
        }
        FenceOperation::Close => {
            connection.execute(&statements.fence_close, &[]).await?;
            write_heartbeat(connection, node, None).await?;
        }
        FenceOperation::Open(FenceAgreement { epoch, instance }) => {
            connection.execute(&statements.fence_open, &[&bigint(*epoch), instance]).await?;
        }
        FenceOperation::Remove { node: dead_node, heartbeats } => {
            connection
                .execute(&statements.fence_remove, &[&signed(*dead_node), &bigint(*heartbeats)])
                .await?;
        }
        FenceOperation::Leave => {
            connection.execute(&statements.fence_leave, &[&node]).await?;
        }
    }

    Ok(())
}

async fn write_heartbeat(
    connection: &DatabaseConnection,
    node: i64,
    agreed: Option<&FenceAgreement>,
) -> Result<u64, tokio_postgres::Error> {
    let epoch = agreed.map(|agreed| bigint(agreed.epoch));
    let instance = agreed.map(|agreed| &*agreed.instance);
    connection.execute(&connection.statements.fence_heartbeat, &[&node, &epoch, &instance]).await
}

/// Decodes a row of `fence_nodes.sql`.
fn parse_node(row: &Row) -> Result<FenceNode, StoreError> {
    let epoch: Option<i64> = rows::column(row, NODE_AGREED_EPOCH)?;
    let instance: Option<String> = rows::column(row, NODE_AGREED_INSTANCE)?;
    let agreed = match (epoch, instance) {
        (Some(epoch), Some(instance)) => Some(agreement(epoch, instance)?),
        _ => None,
    };

    Ok(FenceNode {
        node: NodeId(rows::column::<i64>(row, NODE_ID)?.cast_unsigned()),
        heartbeats: rows::number(row, NODE_HEARTBEATS)?,
        agreed,
    })
}

fn agreement(epoch: i64, instance: String) -> Result<FenceAgreement, StoreError> {
    let epoch = u64::try_from(epoch)
        .map_err(|_| StoreError::Corrupt("a node's cache fence epoch is negative".into()))?;
    Ok(FenceAgreement { epoch, instance })
}

/// Reinterprets a node ID as a signed integer, preserving all its bits.
const fn signed(node: NodeId) -> i64 {
    node.0.cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_negative_epoch_is_corrupt() {
        assert!(matches!(agreement(-1, "redis".into()), Err(StoreError::Corrupt(_))));
        assert!(matches!(agreement(1, "redis".into()), Ok(FenceAgreement { epoch: 1, .. })));
    }
}
