//! `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`, which cover the connections of all nodes.

use bytes::Bytes;
use kvstore_service::Permission;

use crate::{
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, parse_integer},
        command::{CommandContext, CommandResult},
    },
    node::{client::ClientFilter, client_activity::Interruption, peer_message},
    protocol::{numbers::integer, reply::Reply},
};

/// Lists the connections that use the caller's token, or all connections if the caller is an
/// administrator.
pub(super) fn list(context: &mut CommandContext<'_>, options: &[Bytes]) -> CommandResult {
    let sees_all = context.view.caller().has(Permission::Admin);
    let mut filter = ClientFilter {
        user: (!sees_all).then(|| context.client.user.clone()),
        ..ClientFilter::default()
    };
    match (options.first().map(|option| keyword(option)).as_deref(), options) {
        (None, _) => {}
        (Some("type"), [_, kind]) => filter_by_type(&mut filter, kind)?,
        (Some("id"), [_, ids @ ..]) if !ids.is_empty() => {
            let ids: Option<_> = ids.iter().map(|id| integer(id)).collect();
            filter.ids = Some(ids.ok_or(CommandError::text("ERR Invalid client ID"))?);
        }
        _ => return Err(SYNTAX),
    }

    let request = message(peer_message::LIST_CLIENTS, &filter);
    let others = ask_about(context, &filter, "CLIENT LIST", request)?;
    let mut lines = context.node.list_clients(&filter);
    lines.extend(others.iter().map(|lines| String::from_utf8_lossy(lines)));
    Ok(Reply::text(lines))
}

pub(super) fn kill(context: &mut CommandContext<'_>, options: &[Bytes]) -> CommandResult {
    let KillOptions { mut filter, skips_caller } = match options {
        [address] => KillOptions::for_address(address),
        _ => KillOptions::parse(options)?,
    };

    // The caller's own connection is not interrupted, because it must first send the reply.
    let id = context.client.id;
    let kills_caller =
        !skips_caller && context.node.find_clients(&filter).iter().any(|client| client.id == id);
    filter.except_id = Some(id);

    let mut killed = interrupt(context, &filter, Interruption::Kill)?;
    context.settings_mut().closes_after_reply |= kills_caller;
    if kills_caller {
        killed += 1;
    }

    // The old form, which has only an address, replies with a status instead of a count.
    let is_old_form = options.len() == 1;
    if !is_old_form {
        return Ok(Reply::count(killed));
    }
    if killed == 0 { Err(CommandError::text("ERR No such client")) } else { Ok(Reply::OK) }
}

pub(super) fn unblock(
    context: &mut CommandContext<'_>,
    id: &Bytes,
    reason: Option<&Bytes>,
) -> CommandResult {
    let interruption = match reason.map(|reason| keyword(reason)).as_deref() {
        None | Some("timeout") => Interruption::UnblockWithTimeout,
        Some("error") => Interruption::UnblockWithError,
        _ => {
            return Err(CommandError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
    };

    let filter = ClientFilter { ids: Some([parse_integer(id)?].into()), ..ClientFilter::default() };
    interrupt(context, &filter, interruption).map(Reply::count)
}

/// The connections that `CLIENT KILL` selects.
struct KillOptions {
    filter: ClientFilter,
    skips_caller: bool,
}

impl KillOptions {
    fn for_address(address: &Bytes) -> Self {
        let filter = ClientFilter { address: Some(lossy_text(address)), ..ClientFilter::default() };
        Self { filter, skips_caller: false }
    }

    /// Parses pairs of a filter and its value.
    fn parse(options: &[Bytes]) -> Result<Self, CommandError> {
        let (pairs, []) = options.as_chunks() else { return Err(SYNTAX) };
        let mut filter = ClientFilter::default();
        let mut skips_caller = true;

        for [name, value] in pairs {
            match (keyword(name).as_str(), keyword(value).as_str()) {
                ("id", _) => {
                    let id = integer(value).filter(|id| *id > 0);
                    let id =
                        id.ok_or(CommandError::text("ERR client-id should be greater than 0"))?;
                    // All filters must match, so two different IDs select nothing.
                    filter.ids.get_or_insert_with(|| [id].into()).retain(|other| *other == id);
                }
                ("type", _) => filter_by_type(&mut filter, value)?,
                ("addr", _) => filter.address = Some(lossy_text(value)),
                ("user", _) => filter.listed_user = Some(lossy_text(value)),
                ("maxage", _) => filter.age_seconds_min = Some(parse_age(value)?),
                ("skipme", answer @ ("yes" | "no")) => skips_caller = answer == "yes",
                _ => return Err(SYNTAX),
            }
        }

        Ok(Self { filter, skips_caller })
    }
}

fn parse_age(argument: &[u8]) -> Result<u64, CommandError> {
    match integer(argument) {
        Some(seconds @ 1..) => Ok(seconds.cast_unsigned()),
        Some(_) => Err(CommandError::text("ERR maxage should be greater than 0")),
        None => Err(CommandError::text("ERR maxage is not an integer or out of range")),
    }
}

fn lossy_text(value: &Bytes) -> Box<str> {
    String::from_utf8_lossy(value).into()
}

/// Interrupts the matching connections on all nodes, and returns their number.
fn interrupt(
    context: &mut CommandContext<'_>,
    filter: &ClientFilter,
    interruption: Interruption,
) -> Result<usize, CommandError> {
    context.view.caller().check(Permission::Admin)?;
    let is_kill = interruption == Interruption::Kill;
    let command = if is_kill { "CLIENT KILL" } else { "CLIENT UNBLOCK" };

    let kind = match filter.age_seconds_min {
        Some(_) => peer_message::INTERRUPT_CLIENTS_BY_AGE,
        None => peer_message::INTERRUPT_CLIENTS,
    };
    let responses = ask_about(context, filter, command, message(kind, &(filter, interruption)))?;

    let remote_counts =
        responses.iter().filter_map(|count| serde_json::from_slice::<usize>(count).ok());
    let local_count = context.node.interrupt_clients(filter, interruption);
    let clients = local_count + remote_counts.sum::<usize>();

    if is_kill {
        tracing::info!(
            by = context.view.caller().name(),
            client = context.client.address(),
            killed = clients,
            id = filter.ids.iter().flatten().next(),
            addr = filter.address.as_deref(),
            user = filter.listed_user.as_deref(),
            maxage = filter.age_seconds_min,
            "killed Redis connections"
        );
    }
    Ok(clients)
}

/// Returns whether a `CLIENT` call is one of those in this module.
pub(in crate::commands) fn concerns_other_clients(arguments: &[Bytes]) -> bool {
    let subcommand = arguments.first().map(|name| keyword(name));
    matches!(subcommand.as_deref(), Some("list" | "kill" | "unblock"))
}

/// Sends a request to the other nodes, unless the filter selects only connections of this one.
fn ask_about(
    context: &mut CommandContext<'_>,
    filter: &ClientFilter,
    command: &str,
    request: Bytes,
) -> Result<Vec<Bytes>, CommandError> {
    let node = context.node;
    let clients = node.clients.lock();
    let names_own_connections = match (&filter.ids, filter.address.as_deref()) {
        (Some(ids), _) => ids.iter().all(|id| clients.contains_key(&id.cast_unsigned())),
        (None, Some(address)) => clients.values().any(|client| client.address() == address),
        (None, None) => false,
    };
    drop(clients);

    if names_own_connections || !node.may_have_other_nodes() {
        return Ok(Vec::new());
    }
    context.view.block_on(node.ask_other_nodes(command, request))?
}

fn filter_by_type(filter: &mut ClientFilter, kind: &[u8]) -> Result<(), CommandError> {
    match keyword(kind).as_str() {
        "normal" => filter.is_subscriber = Some(false),
        "pubsub" => filter.is_subscriber = Some(true),
        // No connection has one of these types, so an empty list of IDs selects nothing.
        "master" | "replica" | "slave" => filter.ids = Some([].into()),
        _ => return Err(format!("ERR Unknown client type '{}'", display_bytes(kind)).into()),
    }
    Ok(())
}

fn message(kind: u8, payload: &impl serde::Serialize) -> Bytes {
    peer_message::encode(kind, &serde_json::to_vec(payload).unwrap_or_default())
}
