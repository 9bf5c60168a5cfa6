//! Formats a connection's commands as the lines of `MONITOR`, and sends the queued lines to a
//! connection that monitors.

use std::{io, net::SocketAddr, sync::atomic::Ordering};

use bytes::Bytes;
use kvstore_net::DropReason;

use crate::{
    connection::{request::RespRequest, state::RespConnection},
    data::databases::DatabaseNumber,
    handler::{
        call::CommandCall,
        properties::{CommandFlag, CommandKind, ConnectionAction},
    },
    limits::{ITERATION_COMMANDS_MAX, MONITOR_ARGUMENT_BYTES_MAX, MONITOR_LINE_BYTES_MAX},
    node::{
        channels::{SubscriptionKind, parse_channel},
        metrics::OUTPUT_LIMIT_DISCONNECTS,
        monitors::MonitorSender,
        state::RespNode,
    },
    protocol::reply::Reply,
};

/// A monitor's last reply if it has missed a line.
const TOO_SLOW: &str = "ERR commands arrived faster than this monitor read them, so the server \
    closes the connection; send MONITOR again on a new connection";

impl RespConnection<'_> {
    /// Shows commands that are about to run to the node's monitors.
    #[inline]
    pub(crate) fn show_to_monitors(&self, requests: &[RespRequest<'_>], database: DatabaseNumber) {
        if self.node.monitors.is_active() {
            self.queue_monitor_lines(requests, database);
        }
    }

    /// Sends a line that was taken from the queue. `None` means that a line was missed.
    pub(crate) async fn send_monitor_line(&mut self, line: Option<Bytes>) -> io::Result<()> {
        if line.is_none() {
            OUTPUT_LIMIT_DISCONNECTS.fetch_add(1, Ordering::Relaxed);
            self.socket.report_drop(DropReason::MonitorBacklog);
            self.is_closing = true;
        }

        let reply = line.map_or(Reply::Error(TOO_SLOW.into()), Reply::Status);
        self.socket.send(reply, self.client.version).await
    }

    /// Sends a limited number of lines, so that the connection's commands are not starved.
    pub(crate) async fn send_monitor_lines(&mut self) -> io::Result<()> {
        for _ in 0..ITERATION_COMMANDS_MAX {
            let Some(monitor) = &mut self.monitor else { break };
            let Ok(line) = monitor.lines.try_recv() else { break };
            self.send_monitor_line(Some(line)).await?;
        }
        Ok(())
    }

    #[cold]
    fn queue_monitor_lines(&self, requests: &[RespRequest<'_>], database: DatabaseNumber) {
        let mut show = monitor_writer(self.node, self.client.peer, database);
        for request in requests {
            let Some(call) = request.call() else { continue };

            // As in Redis, the commands of a transaction appear when it runs.
            if request.action() == Some(ConnectionAction::Exec)
                && let Some(queue) = &self.queue
                && !queue.is_aborted
            {
                for queued in &queue.calls {
                    show(queued.spec.name.to_ascii_uppercase().as_bytes(), queued);
                }
            }

            show(request.argument(0), &call);
        }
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
