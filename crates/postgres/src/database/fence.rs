//! The fence of a cache before this store: its turns, each a transaction that holds the fence's row. A turn that opens reads the
//! nodes' rows once it holds it, so a node that joins is either seen by it or sees the fence open.

use kvstore_storage::{
    Fence, FenceAgreement, FenceNode, FenceOperation, NodeId, Reason, StoreError,
};
use tokio_postgres::Row;

use super::{
    connection::{Connection, with_response_timeout},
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
            let row = retried!(self, lease => lease.query_one(&lease.statements.fence_look, &[]))?;
            return self.parse_fence(&row, &[]);
        }
        let mut lease = self.pool.get().await?;
        let warnings = lease.warnings();
        lease.begin();
        // A COMMIT that waits for a standby must not be cancelled: it would be seen, and might be lost.
        lease.commit();
        let result = with_response_timeout(async {
            lease.begin_transaction(TransactionKind::Write).await?;
            lease.query_one(&lease.statements.fence_lock, &[]).await?;
            apply_operation(&lease, node, operation).await?;
            let fence = lease.query_one(&lease.statements.fence_look, &[]).await?;
            let nodes = lease.query(&lease.statements.fence_nodes, &[]).await?;
            // What becomes of a lost COMMIT does not matter: a turn can be taken twice.
            lease.client.batch_execute("COMMIT").await?;
            Ok((fence, nodes))
        });
        let result = result.await;
        let (fence, nodes) =
            lease.check_result(result).map_err(super::error::QueryError::into_store_error)?;
        if lease.warnings() != warnings {
            // A standby did not confirm: after a failover the turn might not have been taken.
            return Err(Reason::DatabaseUnavailable
                .caused_by("the database did not confirm a turn at the fence"));
        }
        lease.end();
        self.parse_fence(&fence, &nodes)
    }

    fn parse_fence(&self, fence: &Row, nodes: &[Row]) -> Result<Fence, StoreError> {
        let server = number(rows::column(fence, 6)?);
        self.record_server(server);
        Ok(Fence {
            store: identity([
                number(rows::column(fence, 0)?),
                number(rows::column(fence, 7)?),
                server,
            ]),
            server,
            epoch: number(rows::column(fence, 1)?),
            open: rows::column(fence, 2)?,
            instance: rows::column(fence, 3)?,
            now: self.time.read(fence, 4)?.at,
            nodes: nodes.iter().map(parse_node).collect::<Result<_, _>>()?,
        })
    }
}

/// Tells a database on a run of its server from every other. A dump shares the random number that was made with the tables, a copy within
/// the server its start, and a copy of its files all but that.
fn identity(parts: [u64; 3]) -> u64 {
    // An odd factor loses nothing: the golden ratio spreads small differences over all bits.
    parts
        .into_iter()
        .fold(0, |all: u64, part| (all.rotate_left(32) ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

async fn apply_operation(
    connection: &Connection,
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
            connection.execute(&statements.fence_beat, &[&node, &epoch, &instance]).await?;
        }
        FenceOperation::Close => {
            connection.execute(&statements.fence_close, &[]).await?;
            connection
                .execute(&statements.fence_beat, &[&node, &no_agreement.0, &no_agreement.1])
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
        .map(|(epoch, instance)| FenceAgreement { epoch: number(epoch), instance });
    Ok(FenceNode {
        node: NodeId(rows::column::<i64>(row, 0)?.cast_unsigned()),
        heartbeats: number(rows::column(row, 1)?),
        agreed,
    })
}

/// A node's number with all its bits.
const fn signed(node: NodeId) -> i64 {
    node.0.cast_signed()
}

/// A number that is never negative.
fn number(stored: i64) -> u64 {
    u64::try_from(stored).unwrap_or_default()
}
