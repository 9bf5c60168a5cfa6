//! `kvstore redis`: runs one Redis command over HTTP and prints its reply.

use std::{
    ffi::OsString,
    io::{self, Write},
};

use clap::Args;
use kvstore_client::redis_bytes;
use kvstore_text::escape;
use serde_json::Value;

use crate::{
    client_args::{hints::explain_write, server::ServerArgs},
    exit::Exit,
    terminal::{
        output::{self, OutputArgs},
        streams,
    },
};

/// Run a Redis command over HTTP
///
/// The server's Redis port can be off. Each element of the reply is printed on its own line, and
/// null is an empty line. Backslashes, control characters and binary bytes are printed as escapes
/// such as `\xff`. In JSON, a string that is not valid UTF-8 is an object with a `base64` field.
///
/// A command whose outcome is unknown is never repeated.
#[derive(Debug, Args)]
pub(super) struct RedisCommand {
    /// Command and its arguments, such as `ZADD scores 10 ada`
    ///
    /// Put `--` before the command if an argument starts with a hyphen and is not a number, such as
    /// `-inf`.
    #[arg(required = true, allow_negative_numbers = true)]
    command: Vec<OsString>,

    #[command(flatten)]
    output_args: OutputArgs,

    #[command(flatten)]
    server: ServerArgs,
}

impl RedisCommand {
    pub(super) async fn run(self) -> anyhow::Result<Exit> {
        let command: Vec<_> = self.command.iter().map(|word| word.as_encoded_bytes()).collect();
        let result = self.server.client()?.redis(&command).await.map_err(explain_write)?;

        if self.output_args.is_json() {
            output::print_json_line(&serde_json::json!({ "result": result }))?;
        } else {
            print_reply(&result)?;
        }
        Ok(Exit::Ok)
    }
}

fn print_reply(reply: &Value) -> io::Result<()> {
    if let Some(bytes) = redis_bytes(reply) {
        return writeln!(streams::stdout(), "{}", escape(&bytes));
    }

    match reply {
        Value::Array(elements) => elements.iter().try_for_each(print_reply),
        Value::Null => writeln!(streams::stdout()),
        number => writeln!(streams::stdout(), "{number}"),
    }
}
