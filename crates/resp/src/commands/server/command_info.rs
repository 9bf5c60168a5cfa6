//! Implements `COMMAND`, which describes the command table to clients.

use bytes::Bytes;

use crate::{
    data::glob::Glob,
    error::{CommandError, SYNTAX},
    handler::{
        arguments::keyword,
        command::{CommandContext, CommandResult, CommandSpec},
        properties::{CommandFlag, CommandKind, KeyPositions},
        subcommands::Subcommands,
        table::CommandTable,
    },
    protocol::reply::Reply,
};

/// The subcommands with their numbers of words. As in Redis, a negative number is a minimum.
pub(crate) const COMMAND: Subcommands = Subcommands {
    command: "command",
    arities: &[("count", 2), ("info", -2), ("list", -2), ("getkeys", -3)],
};

pub(crate) fn command(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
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
        matches!(spec.keys, Counted | CountedFirst | Streams | GroupStreams | FirstAndCounted)
            || spec.keys == KeyPositions::GeoRadius
            || spec.options.reads_undeclared.is_some();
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
        KeyPositions::First | KeyPositions::FirstAndSortStore | FirstAndCounted => [1, 1, 1],
        KeyPositions::GeoRadius => [1, 1, 1],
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
