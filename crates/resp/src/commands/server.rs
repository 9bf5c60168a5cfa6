//! Server commands: `PING`, `ECHO`, `TIME`, `ROLE`, `COMMAND` and `CONFIG GET`.

use bytes::Bytes;

use super::{
    collections::{parse_count, parse_millis},
    scripts::check_server_permission,
};
use crate::{
    data::glob::Glob,
    error::{CommandError, SYNTAX, display_bytes},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult, CommandSpec, CommandTable},
        properties::{CommandFlag, CommandKind, KeyPositions},
        subcommands::Subcommands,
    },
    limits::DATABASES,
    node::{event_flags::EventFlags, peer_message},
    protocol::reply::Reply,
};

// An arity counts the command and the subcommand too, and a negative arity is a minimum. For
// example, `CONFIG GET` needs at least three words. `Subcommands::other` handles the calls that a
// command does not match, by replying to `HELP` or returning an error.
pub(super) const CONFIG: Subcommands =
    Subcommands { command: "config", arities: &[("get", -3), ("set", -4)] };

pub(super) const COMMAND: Subcommands = Subcommands {
    command: "command",
    arities: &[("count", 2), ("info", -2), ("list", -2), ("getkeys", -3)],
};

pub(super) fn ping(_: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => Ok(Reply::status("PONG")),
        [message] => Ok(Reply::Bulk(message.clone())),
        _ => Err(CommandError::arity("ping")),
    }
}

pub(super) fn echo(_: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    Ok(arguments.first().cloned().into())
}

pub(super) fn time(context: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    let CommandContext { node, view, state, .. } = context;
    // This deliberate bug exists only in builds that check whether the fault tests detect it.
    if kvstore_service::mutant::is_enabled("shares-time") {
        state.time_micros = Some(view.now().as_micros());
    }

    // All calls within one script or `MULTI` block return the same time. `node.time.next` makes the
    // times of separate calls on this node increase, even if the clock is slightly behind.
    let micros = *state.time_micros.get_or_insert_with(|| {
        node.time.next(|| node.service.store_clock().max(view.now()).as_micros())
    });
    let parts = [micros / 1_000_000, micros % 1_000_000];
    Ok(Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into()))
}

pub(super) fn config(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;

    match (keyword(subcommand).as_str(), arguments) {
        ("get", [_, ..]) => get_config(context, arguments),
        ("set", [name, micros]) if keyword(name) == "slowlog-log-slower-than" => {
            let log = context.node.service.slow_log(context.view.caller())?;
            // As in Redis, a negative threshold turns the log off.
            log.set_threshold_micros(parse_integer(micros)?.cast_unsigned());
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
        let name = display_bytes(name);
        let text = format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
        return Err(text.into());
    }

    let flags = EventFlags::parse(value).ok_or(CommandError::text(
        "ERR CONFIG SET failed (possibly related to argument 'notify-keyspace-events') - Invalid \
         event class character. Use 'Ag$lshzxeKEtmdn'.",
    ))?;

    context.node.service.check_change_feed()?;
    let setting = &context.node.channels.event_flags;
    if let Err(denied) = check_server_permission(context, "CONFIG SET") {
        // Libraries send this command at startup, so any token may confirm the current setting.
        let is_unchanged = *setting.lock() == flags;
        return if is_unchanged { Ok(Reply::OK) } else { Err(denied) };
    }

    context.view.broadcast(|| {
        peer_message::encode(peer_message::EVENT_FLAGS, flags.to_string().as_bytes())
    })?;
    *setting.lock() = flags;
    Ok(Reply::OK)
}

/// Every write has reached its replicas before its reply, so there is nothing to wait for.
pub(super) fn wait(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([replicas, timeout], _) = split(arguments)?;
    parse_integer(replicas)?;
    parse_millis(timeout)?;
    Ok(Reply::count(context.node.service.replicas_per_write()))
}

/// Like [`wait`], but the reply starts with 1, because every write is also on the local disk.
pub(super) fn waitaof(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let [local, rest @ ..] = arguments else { return Err(SYNTAX) };
    if !matches!(parse_integer(local)?, 0 | 1) {
        return Err(CommandError::text("ERR value is out of range, value must between 0 and 1"));
    }

    // The arguments are `numlocal numreplicas timeout`, so `rest` has the arguments of `WAIT`.
    parse_count(rest.first().ok_or(SYNTAX)?)?;
    Ok(Reply::Array(vec![Reply::Integer(1), wait(context, rest)?]))
}

pub(super) fn command(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let table = context.table;
    let Some((subcommand, arguments)) = arguments.split_first() else {
        return Ok(describe_all(table));
    };

    match (keyword(subcommand).as_str(), arguments) {
        ("count", []) => Ok(Reply::count(table.specs.len())),
        ("info", []) => Ok(describe_all(table)),
        ("info", names) => describe_named(context, names),
        ("list", []) => Ok(list_matching(table, Glob::ALL)),
        ("list", [filter, by, value]) if keyword(filter) == "filterby" => {
            match keyword(by).as_str() {
                "pattern" => Ok(list_matching(table, Glob::new(&value.to_ascii_lowercase())?)),
                // There are no modules, and permissions are not based on command categories.
                "module" | "aclcat" => Ok(Reply::Array(Vec::new())),
                _ => Err(SYNTAX),
            }
        }
        ("list", _) => Err(SYNTAX),
        ("getkeys", [name, rest @ ..]) => get_keys(table, name, rest),
        _ => COMMAND.other(subcommand, arguments.len()),
    }
}

fn describe_all(table: &CommandTable) -> Reply {
    Reply::Array(table.specs.iter().map(command_info).collect())
}

fn describe_named(context: &mut CommandContext<'_>, names: &[Bytes]) -> CommandResult {
    let described = names.iter().map(|name| {
        let reply = context.table.find(name).map_or(Reply::Null, |(_, spec)| command_info(spec));
        context.charge(reply.memory_bytes()).map(|()| reply)
    });
    described.collect::<Result<_, _>>().map(Reply::Array)
}

fn list_matching(table: &CommandTable, pattern: Glob<'_>) -> Reply {
    let specs = table.specs.iter().filter(|spec| pattern.matches(spec.name.as_bytes()));
    Reply::Array(specs.map(|spec| Reply::bulk(spec.name)).collect())
}

/// Implements `COMMAND GETKEYS` for the command `name` with these arguments.
fn get_keys(table: &CommandTable, name: &[u8], arguments: &[Bytes]) -> CommandResult {
    let (_, spec) = table.find(name).ok_or(CommandError::text("ERR Invalid command specified"))?;
    if spec.keys == KeyPositions::None {
        return Err(CommandError::text("ERR The command has no key arguments"));
    }
    let count_with_name = arguments.len() + 1;
    if !spec.accepts(count_with_name) {
        return Err(CommandError::text("ERR Invalid number of arguments specified for command"));
    }

    Ok(Reply::Array(spec.key_names(arguments).cloned().map(Reply::Bulk).collect()))
}

/// Returns the `COMMAND INFO` entry of a command. The categories, tips, key specifications and
/// subcommands are empty.
fn command_info(spec: &CommandSpec) -> Reply {
    use KeyPositions::{Counted, CountedFirst, FirstAndCounted, GroupStreams, Streams};

    let has_movable_keys =
        matches!(spec.keys, Counted | CountedFirst | Streams | GroupStreams | FirstAndCounted);
    let is_noscript =
        matches!(spec.kind, CommandKind::Session | CommandKind::Script | CommandKind::Mode);
    let flags = [
        ("write", spec.writes() && !spec.has(CommandFlag::Publishes)),
        ("readonly", spec.uses_store() && !spec.may_write() && spec.kind != CommandKind::Mode),
        ("noscript", is_noscript),
        ("blocking", spec.kind == CommandKind::Blocking),
        ("movablekeys", has_movable_keys),
    ];

    // These are the positions of the first and the last key, and the step between keys. The command
    // name is at position 0, and -1 is the last argument. Zeros mean that no key has a fixed place.
    let key_positions = match spec.keys {
        KeyPositions::None | Counted | CountedFirst | GroupStreams | Streams => [0, 0, 0],
        KeyPositions::AllButFirst => [2, -1, 1],
        KeyPositions::AllButLast => [1, -2, 1],
        KeyPositions::First | FirstAndCounted => [1, 1, 1],
        KeyPositions::Second => [2, 2, 1],
        KeyPositions::FirstTwo => [1, 2, 1],
        KeyPositions::All => [1, -1, 1],
        KeyPositions::Pairs => [1, -1, 2],
    };

    let flags = flags.into_iter().filter(|(_, is_set)| *is_set);
    let flags = Reply::Set(flags.map(|(flag, _)| Reply::status(flag)).collect());
    let mut fields = vec![Reply::bulk(spec.name), Reply::Integer(spec.arity.into()), flags];
    fields.extend(key_positions.map(Reply::Integer));
    let empty_field_count = 4;
    fields.extend(std::iter::repeat_n(Reply::Set(Vec::new()), empty_field_count));
    Reply::Array(fields)
}

/// Every node accepts writes, so it reports itself as a master without replicas, as `INFO` does.
pub(super) fn role(_: &mut CommandContext<'_>, _: &[Bytes]) -> CommandResult {
    Ok(Reply::Array(vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())]))
}
