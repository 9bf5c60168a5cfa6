//! Server commands: `PING`, `ECHO`, `TIME`, `COMMAND` and `CONFIG GET`.

use bytes::Bytes;

use crate::{
    data::glob::Glob,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult, CommandSpec},
        properties::{CommandFlag, CommandKind, KeyPositions},
        subcommands::Subcommands,
    },
    limits::DATABASES,
    protocol::reply::Reply,
};

pub(super) const CONFIG: Subcommands = Subcommands { command: "config", arities: &[("get", -3)] };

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
    let micros = context.view.now().as_micros();
    Ok(Reply::Array(
        [micros / 1_000_000, micros % 1_000_000].map(|part| Reply::bulk(part.to_string())).into(),
    ))
}

pub(super) fn config(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], patterns) = split(arguments)?;
    let patterns = match (keyword(subcommand).as_str(), patterns) {
        ("get", [_, ..]) => {
            patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect::<Vec<_>>()
        }
        _ => return CONFIG.other(subcommand, patterns.len()),
    };
    let patterns =
        patterns.iter().map(|pattern| Glob::new(pattern)).collect::<Result<Vec<_>, _>>()?;
    let settings = [
        ("databases", DATABASES.to_string()),
        ("timeout", "0".into()),
        ("save", String::new()),
        ("appendonly", "yes".into()),
        ("appendfsync", "always".into()),
        ("maxmemory", "0".into()),
        ("maxmemory-policy", "noeviction".into()),
        ("replica-read-only", "yes".into()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", context.node.service.limits().value_bytes_max.to_string()),
    ];
    let found = settings
        .into_iter()
        .filter(|(name, _)| patterns.iter().any(|pattern| pattern.matches(name.as_bytes())));
    Ok(Reply::Map(
        found.flat_map(|(name, value)| [Reply::bulk(name), Reply::bulk(value)]).collect(),
    ))
}

pub(super) fn command(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let table = context.table;
    let all = || Reply::Array(table.specs.iter().map(command_info).collect());
    let Some((subcommand, arguments)) = arguments.split_first() else { return Ok(all()) };
    let list_matching = |pattern: Glob<'_>| {
        Reply::Array(
            table
                .specs
                .iter()
                .filter(|spec| pattern.matches(spec.name.as_bytes()))
                .map(|spec| Reply::bulk(spec.name))
                .collect(),
        )
    };
    Ok(match (keyword(subcommand).as_str(), arguments) {
        ("count", []) => Reply::count(table.specs.len()),
        ("info", []) => all(),
        ("info", names) => {
            let described = names
                .iter()
                .map(|name| table.find(name).map_or(Reply::Null, |(_, spec)| command_info(spec)));
            Reply::Array(
                described
                    .map(|reply| context.charge(reply.memory_bytes()).map(|()| reply))
                    .collect::<Result<_, _>>()?,
            )
        }
        ("list", []) => list_matching(Glob::ALL),
        ("list", [filter, by, value]) if keyword(filter) == "filterby" => {
            match keyword(by).as_str() {
                "pattern" => list_matching(Glob::new(&value.to_ascii_lowercase())?),
                // There are no modules, and permissions are not based on command categories.
                "module" | "aclcat" => Reply::Array(Vec::new()),
                _ => return Err(SYNTAX),
            }
        }
        ("list", _) => return Err(SYNTAX),
        ("getkeys", [name, rest @ ..]) => {
            match table.find(name).ok_or(CommandError::text("ERR Invalid command specified"))?.1 {
                spec if spec.keys == KeyPositions::None => {
                    return Err(CommandError::text("ERR The command has no key arguments"));
                }
                spec if !spec.accepts(arguments.len()) => {
                    return Err(CommandError::text(
                        "ERR Invalid number of arguments specified for command",
                    ));
                }
                spec => Reply::Array(spec.key_names(rest).cloned().map(Reply::Bulk).collect()),
            }
        }
        _ => return COMMAND.other(subcommand, arguments.len()),
    })
}

/// Returns the `COMMAND INFO` entry of a command. The categories, tips, key specifications and
/// subcommands are empty.
fn command_info(spec: &CommandSpec) -> Reply {
    let flags = [
        ("write", spec.writes() && !spec.has(CommandFlag::Publishes)),
        ("readonly", spec.uses_store() && !spec.may_write() && spec.kind != CommandKind::Mode),
        (
            "noscript",
            matches!(spec.kind, CommandKind::Session | CommandKind::Script | CommandKind::Mode),
        ),
        ("blocking", spec.kind == CommandKind::Blocking),
        (
            "movablekeys",
            matches!(
                spec.keys,
                KeyPositions::Counted | KeyPositions::CountedFirst | KeyPositions::Streams
            ),
        ),
    ];
    let key_positions = match spec.keys {
        KeyPositions::None
        | KeyPositions::Counted
        | KeyPositions::CountedFirst
        | KeyPositions::Streams => [0, 0, 0],
        KeyPositions::AllButLast => [1, -2, 1],
        KeyPositions::First => [1, 1, 1],
        KeyPositions::Second => [2, 2, 1],
        KeyPositions::FirstTwo => [1, 2, 1],
        KeyPositions::All => [1, -1, 1],
        KeyPositions::Pairs => [1, -1, 2],
    };
    let flags = Reply::Set(
        flags
            .into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(flag, _)| Reply::status(flag))
            .collect(),
    );
    let leading_fields = [Reply::bulk(spec.name), Reply::Integer(spec.arity.into()), flags];
    Reply::Array(
        leading_fields
            .into_iter()
            .chain(key_positions.map(Reply::Integer))
            .chain(std::iter::repeat_n(Reply::Set(Vec::new()), 4))
            .collect(),
    )
}
