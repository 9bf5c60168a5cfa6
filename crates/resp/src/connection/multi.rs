//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`. `EXEC` runs as a single transaction, which is atomic
//! both for readers and across a crash.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_service::{Caller, RejectionReason, Session};
use kvstore_types::{
    Consistency, Projection,
    limits::{BATCH_ITEMS_MAX, ITEM_OVERHEAD_BYTES},
};

use crate::{
    connection::state::{RespConnection, TransactionQueue, WatchedKeys},
    error::CommandError,
    execution::transaction::{CommandResults, TransactionMode, TransactionPlan},
    handler::command::{CommandCall, CommandKind, CommandResult},
    limits::RETRIES_MAX,
    protocol::reply::Reply,
};

impl RespConnection<'_> {
    pub(crate) fn multi(&mut self) -> CommandResult {
        if self.queue.is_some() {
            return Err(CommandError::text("ERR MULTI calls can not be nested"));
        }
        self.queue = Some(Box::new(TransactionQueue {
            calls: Vec::new(),
            reservation: self.node.service.budget().empty_reservation(),
            is_aborted: false,
        }));
        Ok(Reply::OK)
    }

    pub(crate) fn discard(&mut self) -> CommandResult {
        self.queue.take().ok_or(CommandError::text("ERR DISCARD without MULTI"))?;
        self.watched = None;
        Ok(Reply::OK)
    }

    /// Queues a command for `EXEC`.
    pub(crate) fn enqueue(
        &mut self,
        CommandCall { spec, arguments }: CommandCall,
    ) -> CommandResult {
        if spec.kind == CommandKind::Mode {
            return Err(CommandError::text("ERR Command not allowed inside a transaction"));
        }
        if let Some(queue) = self.queue.as_mut().filter(|queue| !queue.is_aborted) {
            let bytes =
                arguments.iter().map(|argument| argument.len() + size_of::<Bytes>()).sum::<usize>()
                    + ITEM_OVERHEAD_BYTES;
            if queue.reservation.bytes() + bytes as u64
                > self.node.service.limits().body_bytes_max as u64
            {
                return Err(CommandError::Limit(
                    "the queued commands of the transaction exceed max_body_bytes",
                ));
            }
            if !queue.reservation.grow(bytes as u64) {
                return Err(RejectionReason::MemoryFull.into());
            }
            // Copy the arguments, because a slice would keep its whole receive buffer alive.
            queue.calls.push(CommandCall {
                spec,
                arguments: arguments
                    .iter()
                    .map(|argument| Bytes::copy_from_slice(argument))
                    .collect(),
            });
        }
        Ok(Reply::status("QUEUED"))
    }

    /// Marks the transaction as aborted after a command between `MULTI` and `EXEC` was rejected.
    pub(crate) fn abort(&mut self) {
        if let Some(queue) = &mut self.queue {
            (queue.calls, queue.is_aborted) = (Vec::new(), true);
            let _ = queue.reservation.resize(0);
        }
    }

    pub(crate) fn watched(&mut self) -> &mut WatchedKeys {
        let budget = self.node.service.budget();
        self.watched.get_or_insert_with(|| {
            Box::new(WatchedKeys {
                keys: Vec::new(),
                has_failed: false,
                reservation: budget.empty_reservation(),
            })
        })
    }

    pub(crate) async fn watch(&mut self, session: &Session<'_>, names: &[Bytes]) -> CommandResult {
        if self.queue.is_some() {
            return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
        }
        let database = self.client.database;
        let watched = self.watched();
        let had_failed = std::mem::replace(&mut watched.has_failed, true);
        if watched.keys.len() + names.len() > BATCH_ITEMS_MAX {
            return Err(format!("ERR a connection can watch at most {BATCH_ITEMS_MAX} keys").into());
        }
        for name in names {
            let key = database.key(name)?;
            let entry = session
                .read_value(&key, Projection::Header, Consistency::Linearizable)
                .await?
                .entry;
            if !watched.reservation.grow((key.as_bytes().len() + ITEM_OVERHEAD_BYTES) as u64) {
                return Err(RejectionReason::MemoryFull.into());
            }
            watched.keys.push((key, entry.map(|entry| entry.header.revision)));
        }
        watched.has_failed = had_failed;
        Ok(Reply::OK)
    }

    /// Runs the queued commands and returns the single reply of `EXEC`.
    pub(crate) async fn exec(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
    ) -> Result<CommandResults, CommandError> {
        let TransactionQueue { calls, reservation: _reservation, is_aborted } =
            *self.queue.take().ok_or(CommandError::text("ERR EXEC without MULTI"))?;
        let (watched, watch_failed) = self
            .watched
            .take()
            .map(|watched| (watched.keys, watched.has_failed))
            .unwrap_or_default();
        if is_aborted {
            return Err(CommandError::text(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        }
        if watch_failed {
            return Ok(CommandResults::new(vec![Ok(Reply::NullArray)]));
        }
        let changes_client = calls
            .iter()
            .any(|call| matches!(call.spec.kind, CommandKind::Session | CommandKind::Plain));
        let mode = TransactionMode::Exec(watched);
        let plan = TransactionPlan { calls: calls.into(), mode, retries: RETRIES_MAX };
        let results =
            self.transact(session, caller, plan).await?.ok_or(RejectionReason::Contention)?;
        if changes_client {
            self.register();
        }
        Ok(results)
    }
}
