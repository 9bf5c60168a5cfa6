//! Implements `CONFIG GET` for the settings that clients commonly ask for, and `CONFIG SET` for the
//! few settings that they can change.

use bytes::Bytes;

use super::check_server_permission;
use crate::{
    commands::{clients::check_only_node, options::counts::parse_count},
    data::glob::Glob,
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    limits::DATABASES,
    node::{event_flags::EventFlags, peer_message},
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
        context.node.channels.event_flags.lock().to_string()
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
        ("maxmemory-policy", "noeviction".into()),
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

    context.node.service.check_change_feed()?;
    let setting = &context.node.channels.event_flags;
    let is_unchanged = *setting.lock() == flags;
    if let Err(denied) = check_server_permission(context, "CONFIG SET") {
        // Libraries send this command at startup, so any token may confirm the current setting.
        return if is_unchanged { Ok(Reply::OK) } else { Err(denied) };
    }

    if !is_unchanged {
        check_only_node(context, "CONFIG SET notify-keyspace-events")?;
    }
    context.view.broadcast(|| {
        peer_message::encode(peer_message::EVENT_FLAGS, flags.to_string().as_bytes())
    })?;
    *setting.lock() = flags;
    Ok(Reply::OK)
}
