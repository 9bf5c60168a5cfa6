//! Formats a connection's commands as the lines of `MONITOR`, and sends the queued lines to a
//! connection that monitors.

use std::{
    future::pending,
    io,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use kvstore_net::DropReason;
use kvstore_service::{Caller, Session};

use super::{multi::MultiState, request::RespRequest, socket::RespSocket};
use crate::{
    data::databases::DatabaseNumber,
    handler::{
        call::CommandCall,
        command::CommandResult,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{ITERATION_COMMANDS_MAX, MONITOR_ARGUMENT_BYTES_MAX, MONITOR_LINE_BYTES_MAX},
    node::{
        channels::{SubscriptionKind, parse_channel},
        client::ClientSettings,
        metrics::OUTPUT_LIMIT_DISCONNECTS,
        monitors::{MonitorReceiver, MonitorSender},
        state::RespNode,
    },
    protocol::reply::{Reply, RespVersion},
};

/// A monitor's last reply if it has missed a line.
const TOO_SLOW: &str = "ERR commands arrived faster than this monitor read them, so the server \
    closes the connection; send MONITOR again on a new connection";

/// The queue of lines for a connection, which exists once its client has sent `MONITOR`.
#[derive(Default)]
pub(super) struct Monitor(Option<Box<MonitorReceiver>>);

impl Monitor {
    pub(super) const fn is_active(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn start(
        &mut self,
        node: &RespNode,
        session: &Session<'_>,
        caller: &Arc<Caller>,
    ) -> CommandResult {
        if self.0.is_none() {
            let receiver = node.monitors.add(session, caller, &node.shares.messages)?;
            self.0 = Some(Box::new(receiver));
        }
        Ok(Reply::OK)
    }

    /// Waits for the next line, and returns `None` if a line was missed. Fails with
    /// `PermissionDenied` if the caller's token is revoked.
    pub(super) async fn next_line(&mut self) -> io::Result<Option<Bytes>> {
        let Some(receiver) = &mut self.0 else { return pending().await };
        let line = receiver.caller.revocation().run_until_cancelled_owned(receiver.lines.recv());
        line.await.ok_or(io::Error::from(io::ErrorKind::PermissionDenied))
    }

    /// Sends a limited number of lines, so that the connection's commands are not starved.
    pub(super) async fn send_queued_lines(
        &mut self,
        socket: &mut RespSocket,
        version: RespVersion,
    ) -> io::Result<()> {
        let Some(receiver) = &mut self.0 else { return Ok(()) };
        for _ in 0..ITERATION_COMMANDS_MAX {
            let Ok(line) = receiver.lines.try_recv() else { break };
            socket.send(Reply::Status(line), version).await?;
        }
        Ok(())
    }
}

/// Reports that a monitor is closed because it has missed a line, and returns its last reply.
pub(super) fn report_missed_line(socket: &RespSocket) -> Reply {
    OUTPUT_LIMIT_DISCONNECTS.fetch_add(1, Ordering::Relaxed);
    socket.report_drop(DropReason::MonitorBacklog);
    Reply::Error(TOO_SLOW.into())
}

/// Shows commands that are about to run in `database` to the node's monitors.
#[cold]
pub(super) fn show_requests(
    node: &RespNode,
    client: &ClientSettings,
    multi: &MultiState,
    requests: &[RespRequest<'_>],
    database: DatabaseNumber,
) {
    let mut show = monitor_writer(node, client.peer, database);
    for request in requests {
        let Some(call) = request.call() else { continue };

        // As in Redis, the commands of a transaction appear when it runs.
        if request.action() == Some(ConnectionAction::Exec) {
            for queued in multi.queued_calls().unwrap_or_default() {
                show(queued.spec.name.to_ascii_uppercase().as_bytes(), queued);
            }
        }

        show(request.argument(0), &call);
    }
}

/// Returns a function that shows a client's consecutive commands to the node's monitors.
pub(crate) fn monitor_writer(
    node: &RespNode,
    peer: Option<SocketAddr>,
    mut database: DatabaseNumber,
) -> impl FnMut(&[u8], &CommandCall) {
    let monitors = node.monitors.open();
    let micros = node.service.store_clock().as_micros();
    let time = format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    let peer = peer.map_or("?:0".into(), |peer| peer.to_string());

    move |name: &[u8], call: &CommandCall| {
        database = call.database_after(database);
        let mut line = None;
        for monitor in monitors.iter().filter(|monitor| may_see(monitor, call, database)) {
            monitor.send(line.get_or_insert_with(|| {
                format_line(format!("{time} [{} {peer}]", database.number()), name, call)
            }));
        }
    }
}

/// Returns whether a monitor may see a command. If its token cannot read all keys, the
/// command must name its keys or channels, and the token must be able to read all of them.
fn may_see(monitor: &MonitorSender, call: &CommandCall, database: DatabaseNumber) -> bool {
    let CommandCall { spec, arguments } = call;
    if monitor.reads_all_keys {
        return !monitor.caller.is_revoked();
    }

    if spec.has(CommandFlag::Publishes) {
        return arguments.first().is_some_and(|name| may_read_channel(monitor, name));
    }
    if let Some(ConnectionAction::Subscribe(kind)) = spec.options.action
        && kind != SubscriptionKind::Pattern
    {
        return arguments.iter().all(|name| may_read_channel(monitor, name));
    }

    // These commands can use keys that they do not declare, or keys of another database.
    if matches!(spec.kind, CommandKind::Script | CommandKind::CrossDb) {
        return false;
    }

    let mut names = spec.key_names(arguments).peekable();
    let has_keys = names.peek().is_some();
    has_keys && names.all(|name| database.key(name).is_ok_and(|key| monitor.caller.may_read(&key)))
}

fn may_read_channel(monitor: &MonitorSender, name: &[u8]) -> bool {
    parse_channel(name).is_ok_and(|channel| monitor.caller.may_read(channel.permission_key()))
}

/// Appends the quoted name and arguments of a command to the start of its line.
fn format_line(start: String, name: &[u8], call: &CommandCall) -> Bytes {
    let mut line = start.into_bytes();
    push_quoted(&mut line, name);
    for (index, argument) in call.arguments.iter().enumerate() {
        if line.len() >= MONITOR_LINE_BYTES_MAX {
            let omitted = call.arguments.len() - index;
            push_quoted(&mut line, format!("... ({omitted} more arguments)").as_bytes());
            break;
        }

        // A client that gets the syntax wrong can put its password in any position, so only the
        // protocol version of `HELLO` is shown.
        let is_version = call.spec.has(CommandFlag::Handshake)
            && index == 0
            && matches!(&**argument, b"2" | b"3");
        let is_secret = call.spec.has(CommandFlag::Secret) && !is_version;
        push_quoted(&mut line, if is_secret { b"(redacted)" } else { argument });
    }

    line.into_boxed_slice().into()
}

/// Appends a space and a quoted string, with the escape sequences that Redis uses.
fn push_quoted(line: &mut Vec<u8>, text: &[u8]) {
    let (shown, omitted) = text.split_at(text.len().min(MONITOR_ARGUMENT_BYTES_MAX));
    line.extend(b" \"");
    for byte in shown {
        match byte {
            b'\'' => line.push(b'\''),
            0x07 => line.extend(b"\\a"),
            0x08 => line.extend(b"\\b"),
            _ => line.extend(byte.escape_ascii()),
        }
    }

    if !omitted.is_empty() {
        line.extend(format!("... ({} more bytes)", omitted.len()).bytes());
    }
    line.push(b'"');
}
