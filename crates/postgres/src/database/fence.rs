//! Stores the cache fence, which is the shared state that tells all nodes whether they may use the
//! Redis cache in front of this store (see `kvstore_storage::Fence`). They may use the cache only
//! while the fence is open. A node joins the fence by inserting its own row, and the fence opens
//! only if all nodes that have joined agree.
//!
//! Each fence operation that writes is a transaction that locks the fence row. An operation that
//! opens the fence reads the node rows after it has acquired that lock. If a node joins
//! concurrently, either the operation sees the node's row or the node sees the open fence.

use kvstore_storage::{
    Fence, FenceAgreement, FenceNode, FenceOperation, NodeId, RejectionReason, StoreError,
};
use tokio_postgres::Row;

use super::{
    connection::{DatabaseConnection, with_response_timeout},
    pool::retried,
    pooling::TransactionKind,
    rows::{self, bigint},
    shared::PostgresState,
};

impl PostgresState {
    pub(super) async fn fence(
        &self,
        node: NodeId,
        operation: &FenceOperation,
    ) -> Result<Fence, StoreError> {
        if *operation == FenceOperation::Read {
            let row =
                retried!(self, pooled => pooled.query_one(&pooled.statements.fence_read, &[]))?;
            return self.parse_fence(&row, &[]);
        }

        let mut pooled = self.pool.get().await?;
        let warnings = pooled.warnings();
        pooled.mark_in_transaction();
        // A COMMIT that is waiting for a standby must not be canceled, because it would become
        // visible but could still be lost in a failover.
        pooled.mark_committing();
        let result = with_response_timeout(async {
            pooled.begin_transaction(TransactionKind::Write).await?;
            pooled.query_one(&pooled.statements.fence_lock, &[]).await?;
            apply_operation(&pooled, node, operation).await?;
            let fence = pooled.query_one(&pooled.statements.fence_read, &[]).await?;
            let nodes = pooled.query(&pooled.statements.fence_nodes, &[]).await?;
            // The outcome of a lost COMMIT does not matter, because fence operations are safe to
            // retry.
            pooled.client.batch_execute("COMMIT").await?;
            Ok((fence, nodes))
        });
        let result = result.await;
        let (fence, nodes) =
            pooled.check_result(result).map_err(super::error::QueryError::into_store_error)?;
        if pooled.warnings() != warnings {
            // A standby did not confirm the commit, so a failover could undo the operation.
            return Err(RejectionReason::DatabaseUnavailable
                .caused_by("the database did not confirm a cache fence operation"));
        }

        pooled.mark_finished();
        self.parse_fence(&fence, &nodes)
    }

    fn parse_fence(&self, fence: &Row, nodes: &[Row]) -> Result<Fence, StoreError> {
        let server = unsigned(rows::column(fence, 6)?);
        self.record_server(server);
        Ok(Fence {
            store: store_identity([
                unsigned(rows::column(fence, 0)?),
                unsigned(rows::column(fence, 7)?),
                server,
            ]),
            server,
            epoch: unsigned(rows::column(fence, 1)?),
            open: rows::column(fence, 2)?,
            instance: rows::column(fence, 3)?,
            now: self.time.read(fence, 4)?.at,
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

async fn apply_operation(
    connection: &DatabaseConnection,
    node: NodeId,
    operation: &FenceOperation,
) -> Result<(), tokio_postgres::Error> {
    let statements = &*connection.statements;
    let node = signed(node);
    let no_agreement: (Option<i64>, Option<&str>) = (None, None);
    match operation {
        FenceOperation::Read => {}
        FenceOperation::Heartbeat { agreed } => {
            let (epoch, instance) = agreed.as_ref().map_or(no_agreement, |agreed| {
                (Some(bigint(agreed.epoch)), Some(&*agreed.instance))
            });
            connection.execute(&statements.fence_heartbeat, &[&node, &epoch, &instance]).await?;
        }
        FenceOperation::Close => {
            connection.execute(&statements.fence_close, &[]).await?;
            connection
                .execute(&statements.fence_heartbeat, &[&node, &no_agreement.0, &no_agreement.1])
                .await?;
        }
        FenceOperation::Open(FenceAgreement { epoch, instance }) => {
            connection.execute(&statements.fence_open, &[&bigint(*epoch), instance]).await?;
        }
        FenceOperation::Remove { node, heartbeats } => {
            connection
                .execute(&statements.fence_remove, &[&signed(*node), &bigint(*heartbeats)])
                .await?;
        }
        FenceOperation::Leave => {
            connection.execute(&statements.fence_leave, &[&node]).await?;
        }
    }

    Ok(())
}

fn parse_node(row: &Row) -> Result<FenceNode, StoreError> {
    let (epoch, instance): (Option<i64>, Option<String>) =
        (rows::column(row, 2)?, rows::column(row, 3)?);
    let agreed = epoch
        .zip(instance)
        .map(|(epoch, instance)| FenceAgreement { epoch: unsigned(epoch), instance });
    Ok(FenceNode {
        node: NodeId(rows::column::<i64>(row, 0)?.cast_unsigned()),
        heartbeats: unsigned(rows::column(row, 1)?),
        agreed,
    })
}

/// Reinterprets a node ID as a signed integer, preserving all its bits.
const fn signed(node: NodeId) -> i64 {
    node.0.cast_signed()
}

/// Converts a stored number that is never negative.
fn unsigned(stored: i64) -> u64 {
    u64::try_from(stored).unwrap_or_default()
}
