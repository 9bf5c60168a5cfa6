//! Implements `SCRIPT LOAD`, `SCRIPT EXISTS` and `SCRIPT FLUSH`, which cover the script caches of
//! all cluster nodes.

use bytes::Bytes;

use super::eval::{check_permission, find, load};
use crate::{
    commands::{keys::flush::is_flush_mode, server::check_server_permission},
    error::CommandError,
    handler::{
        arguments::{keyword, split},
        command::{CommandContext, CommandResult},
        subcommands::Subcommands,
    },
    node::peer_message::{self, FLUSH_SCRIPTS, LOAD_SCRIPT},
    protocol::reply::Reply,
};

/// An arity counts all words of a call, including `SCRIPT` and the subcommand. As in Redis, a
/// negative arity is a minimum, so -3 means at least three words.
pub(crate) const SCRIPT: Subcommands =
    Subcommands { command: "script", arities: &[("load", 3), ("exists", -3), ("flush", -2)] };

pub(crate) fn script(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([subcommand], arguments) = split(arguments)?;
    if keyword(subcommand) == "flush" {
        check_server_permission(context, "SCRIPT FLUSH")?;
    } else {
        check_permission(context)?;
    }

    match (keyword(subcommand).as_str(), arguments) {
        ("load", [text]) => {
            let sha = load(context, text)?.sha.clone();
            // The script must remain available if this node fails.
            context.view.broadcast(|| peer_message::encode(LOAD_SCRIPT, text))?;
            Ok(Reply::bulk(sha))
        }
        ("exists", [_, ..]) => {
            let replies = arguments.iter().map(|sha| script_exists(context, sha));
            replies.collect::<Result<_, _>>().map(Reply::Array)
        }
        ("flush", mode) if is_flush_mode(mode) => {
            // Clearing the cache cannot be undone. Move to a blocking thread first, because a later
            // move would roll back the transaction and run it again.
            context.view.require_thread()?;
            context.view.broadcast(|| peer_message::encode(FLUSH_SCRIPTS, &[]))?;
            context.node.scripts.lock().clear();
            Ok(Reply::OK)
        }
        ("flush", _) => Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        // `other` replies to `HELP`, and rejects an unknown subcommand or a wrong arity.
        _ => SCRIPT.other(subcommand, arguments.len()),
    }
}

fn script_exists(context: &mut CommandContext<'_>, sha: &[u8]) -> CommandResult {
    match find(context, sha) {
        Ok(_) => Ok(true.into()),
        Err(CommandError::Text(_)) => Ok(false.into()),
        Err(error) => Err(error),
    }
}
