//! Reads the function libraries of a running Redis server.

use std::collections::HashMap;

use redis::{Value, cmd};

use super::{
    connection::{RedisConnection, parse_reply},
    server_info::ServerInfo,
    visitor::RedisVisitor,
    writer::RedisWriter,
};

/// The beginnings of the errors of a server that has no functions, such as Redis 6, or a kvstore
/// server that has not enabled them.
const NO_FUNCTIONS: [&str; 2] = ["ERR unknown command", "ERR not supported"];

/// Passes every library to the writer.
pub(super) fn read_libraries(
    connection: &mut RedisConnection,
    info: &ServerInfo,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    let listing = cmd("FUNCTION").arg("LIST").arg("WITHCODE").clone();
    let libraries: Vec<HashMap<String, Value>> = match connection.run(&listing)? {
        Ok(libraries) => libraries,
        Err(error) => return report_failure(&error, info, writer),
    };

    for mut library in libraries {
        match parse_reply::<Vec<u8>>(library.remove("library_code")) {
            Ok(code) => writer.library(&code)?,
            Err(error) => return report_failure(&error, info, writer),
        }
    }
    Ok(())
}

/// Reports that the libraries cannot be listed, unless the server is known to have none. The usual
/// cause is a user who may only read keys.
fn report_failure(
    error: &str,
    info: &ServerInfo,
    writer: &mut RedisWriter<'_>,
) -> anyhow::Result<()> {
    let count = info.0.lines().find_map(|line| line.strip_prefix("number_of_libraries:"));
    let count: Option<u64> = count.and_then(|count| count.parse().ok());
    let lacks_functions = NO_FUNCTIONS.iter().any(|text| error.starts_with(text));

    let advice = format!("allow the Redis user to run FUNCTION LIST ({error})");
    match count {
        Some(0) => Ok(()),
        Some(count) => {
            let reason = format!("the function libraries cannot be read; {advice}");
            writer.batcher().report_missing(count, reason)
        }
        None if lacks_functions || writer.selection.is_set() => Ok(()),
        None => {
            let reason = format!("function libraries were not checked; {advice}");
            writer.batcher().report_missing(1, reason)
        }
    }
}
