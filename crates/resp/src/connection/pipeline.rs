//! Executes pipelined commands. This module splits the received commands into groups of the same
//! kind, runs admission control once per group, and replies in command order. A read waits for the
//! writes before it, and a write is only acknowledged after it has been synced to disk.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use kvstore_service::{Caller, ResourceDemand, Session};
use kvstore_types::limits::ITEM_OVERHEAD_BYTES;

use crate::{
    commands::check_subcommand,
    connection::{
        blocking::BlockingCall,
        state::{RespConnection, RespRequest},
    },
    error::{ABANDONED, CommandError},
    execution::{
        bulk_delete::{delete_all, flush},
        transaction::CommandResults,
    },
    handler::command::{CommandCall, CommandKind, CommandSpec},
    limits::{ARGUMENT_BYTES, GROUP_KEYS_MAX},
    node::client::{ClientSettings, ReplyMode},
    protocol::reply::{Reply, RespVersion},
};

/// Returns the leading commands that can run as one group, and an upper bound on their number of
/// keys.
fn next_group<'a, 'b>(
    requests: &'a [RespRequest<'b>],
    belongs: impl Fn(&CommandSpec) -> bool,
) -> (&'a [RespRequest<'b>], usize) {
    let (mut count, mut keys) = (0, 0);
    for request in requests {
        let command_keys = request
            .valid_spec()
            .filter(|spec| belongs(spec))
            .map(|spec| spec.keys_max(request.argument_ranges.len()));
        match command_keys {
            Some(command_keys) if count == 0 || keys + command_keys <= GROUP_KEYS_MAX => {
                (count, keys) = (count + 1, keys + command_keys)
            }
            _ => break,
        }
    }
    (requests.get(..count.max(1)).unwrap_or_default(), keys)
}

impl RespConnection<'_> {
    pub(crate) async fn execute_pipeline(
        &mut self,
        mut requests: &[RespRequest<'_>],
    ) -> io::Result<()> {
        while let Some(first) = requests.first().filter(|_| !self.is_closing) {
            let started = Instant::now();
            let handled = self.execute_group(first, requests).await?;
            // The time that a client chooses to wait is not latency.
            if first.spec.is_none_or(|spec| spec.kind != CommandKind::Blocking) {
                self.metrics.record_duration(first.table_index, started.elapsed());
            }
            self.node.stats.commands.fetch_add(handled as u64, Ordering::Relaxed);
            requests = requests.get(handled..).unwrap_or_default();
        }
        Ok(())
    }

    /// Executes the first command and the following commands that belong to its group. Returns the
    /// number of commands handled.
    async fn execute_group(
        &mut self,
        first: &RespRequest<'_>,
        requests: &[RespRequest<'_>],
    ) -> io::Result<usize> {
        let (spec, caller) = match self.check_command(first) {
            Ok(checked) => checked,
            Err(failure) => return self.reject(first, failure).await,
        };
        let is_queued = self.queue.is_some()
            && !matches!(spec.name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset");
        if spec.kind == CommandKind::Blocking
            && !is_queued
            && let Some(call) = BlockingCall::parse(first)
        {
            self.show_to_monitors(std::slice::from_ref(first));
            return Box::pin(self.block(&caller, first, call)).await.map(|()| 1);
        }
        let (group, keys) = match spec.kind {
            _ if is_queued => next_group(requests, |_| false),
            CommandKind::Get | CommandKind::Write => {
                next_group(requests, |other| other.kind == spec.kind)
            }
            CommandKind::Read => next_group(requests, |other| {
                matches!(other.kind, CommandKind::Get | CommandKind::Read)
            }),
            // Group consecutive scripts, because a job queue worker sends the scripts of all its
            // jobs over one connection.
            CommandKind::Script => next_group(requests, |other| other.name.starts_with("eval")),
            _ => next_group(requests, |_| false),
        };
        let demand = match spec.kind {
            CommandKind::Plain | CommandKind::Session => ResourceDemand::Control,
            _ if is_queued
                || spec.name == "info"
                || (spec.kind == CommandKind::Mode && !matches!(spec.name, "exec" | "watch")) =>
            {
                ResourceDemand::Control
            }
            CommandKind::Write if keys > 1 => {
                ResourceDemand::Entries { bytes: (keys * ITEM_OVERHEAD_BYTES) as u64 }
            }
            CommandKind::Write | CommandKind::Script
                if first.argument_ranges.len() > GROUP_KEYS_MAX =>
            {
                ResourceDemand::Entries {
                    bytes: (first.argument_ranges.len() * ARGUMENT_BYTES) as u64,
                }
            }
            _ => ResourceDemand::Entries { bytes: 0 },
        };
        let node = self.node;
        let (session, group) = match node.service.enter_group(&caller, group.len(), demand) {
            Ok((session, admitted)) => (session, group.get(..admitted).unwrap_or(group)),
            Err(error) => return self.reject(first, error.into()).await,
        };
        if !is_queued {
            self.show_to_monitors(group);
        }
        match (spec.kind, is_queued) {
            (CommandKind::Get, false) if self.client.reply_mode == ReplyMode::On => {
                self.get_all(&session, &caller, group).await?
            }
            (CommandKind::Write, false)
                if matches!(spec.name, "set" | "setex" | "psetex" | "mset")
                    && let Some(result) = Box::pin(self.put_all(&session, group)).await =>
            {
                drop(session);
                for request in group {
                    self.send_result(request, result.clone()).await?;
                }
            }
            _ => Box::pin(self.execute_general(&session, &caller, group, is_queued)).await?,
        }
        Ok(group.len())
    }

    /// Validates and authenticates a command, and checks that it is allowed in the connection's
    /// current state. Returns its specification and its caller.
    fn check_command(
        &mut self,
        request: &RespRequest<'_>,
    ) -> Result<(&'static CommandSpec, Arc<Caller>), CommandError> {
        let spec = request.valid_spec().ok_or_else(|| request.validation_error())?;
        check_subcommand(spec.name, request.argument(1), request.argument_ranges.len())?;
        let caller = match spec.name {
            "auth" | "hello" | "quit" | "reset" => Arc::clone(Caller::anonymous()),
            // These commands are exempt from rate limits and from token lookup failures. If they
            // were rejected, the following commands in the pipeline would run outside the
            // transaction or in the wrong database.
            "multi" | "discard" | "select" if self.has_token() => Arc::clone(Caller::anonymous()),
            _ => self.caller()?,
        };
        if self.is_resp2_subscriber()
            && !spec.name.ends_with("subscribe")
            && !matches!(spec.name, "ping" | "quit" | "reset")
        {
            let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
                allowed in this context";
            return Err(format!("ERR Can't execute '{}': {allowed}", spec.name).into());
        }
        Ok((spec, caller))
    }

    fn is_resp2_subscriber(&self) -> bool {
        self.subscriptions.is_some() && self.client.version == RespVersion::Resp2
    }

    /// Sends the error for a rejected command. This aborts an open transaction, and a rejected
    /// `EXEC` also discards it.
    async fn reject(
        &mut self,
        request: &RespRequest<'_>,
        mut error: CommandError,
    ) -> io::Result<usize> {
        self.abort();
        if request.valid_spec().is_some_and(|spec| spec.name == "watch")
            && !matches!(error, CommandError::Text(_))
        {
            self.watched().has_failed = true;
        }
        if request.spec.is_some_and(|spec| spec.name == "exec") {
            let _ = self.discard();
            if let CommandError::Text(text) = &error {
                error = format!(
                    "EXECABORT Transaction discarded because of: {}",
                    text.trim_start_matches("ERR ")
                )
                .into();
            }
        }
        self.send_result(request, Err(error)).await.map(|()| 1)
    }

    async fn execute_general(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        group: &[RespRequest<'_>],
        is_queued: bool,
    ) -> io::Result<()> {
        let Some((first, call)) = group.first().and_then(|first| Some((first, first.call()?)))
        else {
            return Ok(());
        };
        let single = |result| Ok(CommandResults::new(vec![result]));
        if !is_queued && matches!(call.spec.name, "ping" | "reset" | "quit") {
            self.deliver_committed().await?;
        }
        let results = match (call.spec.kind, call.spec.name) {
            _ if is_queued => single(self.enqueue(call).inspect_err(|_| self.abort())),
            (_, name @ ("unsubscribe" | "punsubscribe" | "sunsubscribe")) => {
                Ok(CommandResults::new(self.unsubscribe(name, call.arguments).await?))
            }
            (CommandKind::Mode, _) => self.change_mode(session, caller, call).await,
            (CommandKind::Flush, _) => {
                let flush = flush(session, caller, self.client.database, self.node.settings, &call);
                let result = self.socket.while_connected(flush).await;
                self.is_closing |= result.is_none();
                single(result.unwrap_or(Err(ABANDONED)))
            }
            (_, "del" | "unlink") if call.arguments.len() > GROUP_KEYS_MAX => {
                single(delete_all(session, caller, self.client.database, &call).await)
            }
            (_, "unwatch") => {
                self.watched = None;
                single(Ok(Reply::OK))
            }
            (_, "ping") if self.is_resp2_subscriber() && call.arguments.len() < 2 => {
                single(Ok(Reply::Array(vec![
                    Reply::bulk("pong"),
                    Reply::Bulk(call.arguments.first().cloned().unwrap_or_default()),
                ])))
            }
            (
                CommandKind::Plain
                | CommandKind::Session
                | CommandKind::Get
                | CommandKind::Read
                | CommandKind::Listing,
                _,
            ) => return self.read_all(session, caller, group).await,
            (
                CommandKind::Write
                | CommandKind::CrossDb
                | CommandKind::Script
                | CommandKind::Blocking,
                _,
            ) => {
                return self.transact_all(session, caller, group).await;
            }
        };
        let CommandResults { results: pending_results, meter: _meter } =
            results.unwrap_or_else(|error| CommandResults::new(vec![Err(error)]));
        let _paused = session.pause();
        let mut pending_results = pending_results.into_iter();
        if let Some(result) = pending_results.next() {
            self.send_result(first, result).await?;
        }
        for confirmation in pending_results.flatten() {
            self.socket.send(confirmation, self.client.version).await?;
        }
        Ok(())
    }

    async fn change_mode(
        &mut self,
        session: &Session<'_>,
        caller: &Arc<Caller>,
        call: CommandCall,
    ) -> Result<CommandResults, CommandError> {
        let CommandCall { spec: CommandSpec { name, .. }, arguments } = call;
        let result = match *name {
            "exec" => return self.exec(session, caller).await,
            "subscribe" | "psubscribe" | "ssubscribe" => {
                return self
                    .subscribe(session, caller, name, &arguments)
                    .await
                    .map(CommandResults::new);
            }
            "multi" => self.multi(),
            "discard" => self.discard(),
            "watch" => self.watch(session, &arguments).await,
            "monitor" => {
                if self.monitor.is_none() {
                    let monitor =
                        self.node.monitors.add(session, caller, &self.node.reply_budget)?;
                    self.monitor = Some(Box::new(monitor));
                }
                Ok(Reply::OK)
            }
            "reset" => {
                self.unsubscribe_all();
                (self.queue, self.watched, self.monitor) = (None, None, None);
                self.client = Arc::new(ClientSettings::new(
                    self.client.id,
                    self.client.peer,
                    self.client.connected_at,
                ));
                self.register();
                Ok(Reply::status("RESET"))
            }
            _ => {
                self.is_closing = true;
                Ok(Reply::OK)
            }
        };
        Ok(CommandResults::new(vec![result]))
    }
}
