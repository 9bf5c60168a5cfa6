//! Makes one attempt of a blocking command, which runs the command like an ordinary one.

use std::{future::pending, sync::Arc};

use kvstore_service::{
    Caller, Collection, ReadRequirement, ResourceDemand, Session, ViewError, format_stream_id,
};
use kvstore_types::{CollectionKind, Consistency};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    commands::stream_reads::{ReadCommand, StreamRead},
    connection::state::RespConnection,
    error::CommandError,
    execution::{
        disconnect::IGNORE_DISCONNECT,
        executor::Executor,
        operation::{CommandResults, Operations},
    },
    handler::{call::CommandCall, properties::KeyPositions},
    limits::DISCONNECT_CHECK_INTERVAL,
};

/// A blocking command between its attempts.
pub(super) struct RepeatedCall {
    pub(super) call: CommandCall,
    /// Whether an attempt has passed admission control. The rate limit counts only that attempt.
    pub(super) was_admitted: bool,
}

impl RespConnection<'_> {
    pub(super) async fn attempt(
        &mut self,
        caller: &Arc<Caller>,
        RepeatedCall { call, was_admitted }: &mut RepeatedCall,
    ) -> Result<CommandResults, CommandError> {
        let metered_commands = if *was_admitted { 0 } else { 1 };
        let demand = ResourceDemand::Entries { bytes: 0 };
        let (session, _) = self.node.service.enter_run(caller, metered_commands, demand)?;
        *was_admitted = true;

        if call.spec.keys == KeyPositions::Streams {
            self.resolve_last_ids(&session, caller, call).await?;
        }

        let operations = Operations::one(call.clone());
        let mut executor = Executor::new(self.node, &session, caller, Arc::clone(&self.client));
        executor.schedule(operations);

        // An attempt can wait for an election, during which the client may leave. The attempt is
        // then withdrawn rather than dropped, so that a write that has been submitted can finish.
        // `watch_client` detects the disconnect, so the executor itself is told to ignore it.
        let withdrawn = executor.withdrawn.insert(CancellationToken::new()).clone();
        let watch_client = async {
            sleep(DISCONNECT_CHECK_INTERVAL).await;
            self.socket.disconnected(&self.node.shares.waiting_commands).await;
            withdrawn.cancel();
            pending().await
        };
        let results = tokio::select! {
            biased;
            results = executor.next(IGNORE_DISCONNECT) => results.unwrap_or_default(),
            never = watch_client => never,
        };

        match results.results.first() {
            Some(Err(error)) => Err(error.clone()),
            _ => Ok(results),
        }
    }

    /// Replaces each `$` of an `XREAD` with its stream's last ID, which must not move while the
    /// client waits.
    async fn resolve_last_ids(
        &self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        call: &mut CommandCall,
    ) -> Result<(), CommandError> {
        let names = StreamRead::parse(&call.arguments, ReadCommand::Read)?.names.to_vec();
        // The arguments end with one ID for each stream.
        let first_id = call.arguments.len() - names.len();
        let mut unresolved = Vec::new();
        for (name, id) in names.iter().zip(call.arguments.iter_mut().skip(first_id)) {
            if **id == *b"$" {
                unresolved.push((self.client.database.key(name)?, id));
            }
        }
        if unresolved.is_empty() {
            return Ok(());
        }

        let keys = unresolved.iter().map(|(key, _)| (key.clone(), ReadRequirement::Value));
        let key_capacity = 0;
        let mut view = session.view(caller, key_capacity);
        let may_split = false;
        session.load_view(&mut view, keys.collect(), Consistency::Linearizable, may_split).await?;

        for (key, id) in unresolved {
            match Collection::open(&mut view, key, CollectionKind::Stream) {
                Ok(stream) => *id = format_stream_id(stream.last_id()).into(),
                // Leave this error to the `XREAD` handler, which reports errors in argument order.
                Err(ViewError::WrongType) => {}
                Err(error) => return Err(error.into()),
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }
}
