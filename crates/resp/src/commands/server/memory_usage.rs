//! Implements `MEMORY USAGE`, which monitoring tools send.

use bytes::Bytes;
use kvstore_structures::Collection;
use kvstore_types::{CollectionKind, Projection};

use crate::{
    error::SYNTAX,
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    protocol::reply::Reply,
};

pub(crate) const MEMORY: Subcommands = Subcommands { command: "memory", arities: &[("usage", -3)] };

/// The approximate size of an entry's header: its version, revision and timestamps.
const ENTRY_HEADER_BYTES: u64 = 48;

/// Reports the uncompressed size of an entry. That size is known without sampling, so `SAMPLES` is
/// only validated.
pub(crate) fn memory(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    let ("usage", [name, options @ ..]) = (&*keyword(subcommand), arguments) else {
        return MEMORY.other(subcommand, arguments.len());
    };

    for option in options.chunks(2) {
        let ([option, samples], _) = split(option)?;
        if keyword(option) != "samples" || parse_integer(samples)? < 0 {
            return Err(SYNTAX);
        }
    }

    let key = context.key(name)?;
    let value_len = context.view.value_len(&key)?.unwrap_or(0);
    let Some(content) = context.view.get_live(&key, Projection::Header)? else {
        return Ok(Reply::Null);
    };

    let mut size = key.as_bytes().len() as u64 + ENTRY_HEADER_BYTES + value_len;
    if let Some(kind) = CollectionKind::of(content.media_type.as_ref()) {
        let mut collection = Collection::open(context.view, key, kind)?;
        size += collection.paged_bytes().unwrap_or(0);
        size += collection.groups(context.view).size()?.bytes;
    }
    Ok(size.into())
}
