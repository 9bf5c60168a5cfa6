//! Implements `CONFIG GET` for the settings that clients commonly ask for, and `CONFIG SET` for the
//! few settings that they can change.

use bytes::Bytes;
use kvstore_service::RejectionReason;

use super::{check_server_permission, eviction_policy};
use crate::{
    commands::options::counts::parse_count,
    data::glob::Glob,
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    limits::DATABASES,
    node::{event_flags::EventFlags, peer_message, state::RespNode},
    protocol::reply::Reply,
};

/// The subcommands with their numbers of words. As in Redis, a negative number is a minimum.
pub(crate) const CONFIG: Subcommands =
    Subcommands { command: "config", arities: &[("get", -3), ("set", -4)] };

const EVICTION_HINT: &str = "; to evict keys, start the server with --cache-prefix, and \
    optionally with --cache-max-mb";

pub(crate) fn config(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;

    match (keyword(subcommand).as_str(), arguments) {
        ("get", [_, ..]) => get_config(context, arguments),
        ("set", [name, micros]) if keyword(name) == "slowlog-log-slower-than" => {
            let log = context.node.service.slow_log(context.view.caller())?;
            // As in Redis, a negative threshold turns the log off.
            log.set_threshold_micros(parse_integer(micros)?.cast_unsigned());
            Ok(Reply::OK)
        }
        ("set", [name, count]) if keyword(name) == "tracking-table-max-keys" => {
            check_server_permission(context, "CONFIG SET")?;
            context.node.tracker.table.lock().keys_max = parse_count(count)? as usize;
            Ok(Reply::OK)
        }
        ("set", [_, _, ..]) => set_event_flags(context, arguments),
        _ => CONFIG.other(subcommand, arguments.len()),
    }
}

fn get_config(context: &CommandContext<'_>, patterns: &[Bytes]) -> CommandResult {
    let lowercase: Vec<_> = patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
    let patterns =
        lowercase.iter().map(|pattern| Glob::new(pattern)).collect::<Result<Vec<_>, _>>()?;

    let slow_micros = context.node.service.slow_log_threshold_micros().cast_signed();
    let events = if context.node.service.has_change_feed() {
        context.node.channels.event_flags().to_string()
    } else {
        String::new()
    };
    let settings = [
        ("databases", DATABASES.to_string()),
        ("maxclients", context.node.settings.connections_max.to_string()),
        ("slowlog-log-slower-than", slow_micros.to_string()),
        ("slowlog-max-len", kvstore_service::SLOW_LOG_ENTRIES_MAX.to_string()),
        ("timeout", "0".into()),
        ("tracking-table-max-keys", context.node.tracker.table.lock().keys_max.to_string()),
        ("save", String::new()),
        ("appendonly", "yes".into()),
        ("appendfsync", "always".into()),
        ("maxmemory", "0".into()),
        ("maxmemory-policy", eviction_policy(context).into()),
        ("replica-read-only", "yes".into()),
        ("notify-keyspace-events", events),
        ("proto-max-bulk-len", context.node.service.limits().value_bytes_max.to_string()),
    ];

    let found = settings
        .into_iter()
        .filter(|(name, _)| patterns.iter().any(|pattern| pattern.matches(name.as_bytes())));
    Ok(Reply::Map(
        found.flat_map(|(name, value)| [Reply::bulk(name), Reply::bulk(value)]).collect(),
    ))
}

/// Returns whether a `CONFIG` call may change `notify-keyspace-events`.
pub(crate) fn sets_event_flags(arguments: &[Bytes]) -> bool {
    matches!(arguments, [_, name, _, ..] if keyword(name) == "notify-keyspace-events")
}

/// Implements `CONFIG SET notify-keyspace-events`. If the setting is repeated, the last value wins.
fn set_event_flags(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    // The arguments must be pairs of a name and a value, with nothing left over.
    let (pairs, []) = arguments.as_chunks() else { return Err(SYNTAX) };
    let [_, value] = pairs.last().ok_or(SYNTAX)?;
    let unknown = pairs.iter().find(|[name, _]| keyword(name) != "notify-keyspace-events");
    if let Some([name, _]) = unknown {
        context.node.unsupported.log_option("CONFIG SET", name);
        let is_about_eviction = name.to_ascii_lowercase().starts_with(b"maxmemory");
        let hint = if is_about_eviction { EVICTION_HINT } else { "" };
        let name = display_bytes(name);
        let text =
            format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'{hint}");
        return Err(text.into());
    }

    let flags = EventFlags::parse(value).ok_or(CommandError::text(
        "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid \
         event class character. Use 'Ag$lshzxeKEtmdn'.",
    ))?;

    let node = context.node;
    node.service.check_change_feed()?;
    let is_unchanged = node.channels.event_flags() == flags;
    match check_server_permission(context, "CONFIG SET") {
        Ok(()) => context.view.block_on(share_event_flags(node, flags, is_unchanged))??,
        // Libraries send this command at startup, so any token may confirm the current setting.
        Err(_) if is_unchanged => {}
        Err(denied) => return Err(denied),
    }

    context.view.block_on(node.channels.set_event_flags(&node.service, flags))?;
    Ok(Reply::OK)
}

/// Applies the setting to the other nodes.
async fn share_event_flags(
    node: &RespNode,
    flags: EventFlags,
    is_unchanged: bool,
) -> Result<(), CommandError> {
    const COMMAND: &str = "CONFIG SET notify-keyspace-events";
    let text = Bytes::from(flags.to_string());

    if node.service.node_presence().is_some() {
        if let Err(unreachable) = node.database_peers().await? {
            return if is_unchanged { Ok(()) } else { Err(unreachable.refusal(COMMAND)) };
        }

        // A node reads this after it has announced itself, so it gets the entry or the request.
        match node.service.store_event_flags(text.clone()).await {
            // A library must be able to start while the database only serves reads.
            Err(error) if error.reason() == Some(RejectionReason::DatabaseReadOnly) => {}
            result => result?,
        }
    }

    node.ask_other_nodes(COMMAND, peer_message::encode(peer_message::EVENT_FLAGS, &text)).await?;
    Ok(())
}
