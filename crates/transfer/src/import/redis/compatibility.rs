//! Finds out whether the clients of a Redis server use features that kvstore lacks.

use redis::cmd;

use super::connection::RedisConnection;

/// Replicas send these commands, so they say nothing about the applications.
const REPLICATION_COMMANDS: [&str; 3] = ["psync", "replconf", "sync"];

/// Returns the notes for a dry run.
pub(super) fn notes(
    connection: &mut RedisConnection,
    is_supported: fn(&str) -> bool,
) -> anyhow::Result<Vec<String>> {
    let stats: String = connection.run(cmd("INFO").arg("commandstats"))?.unwrap_or_default();
    if !stats.contains("cmdstat_") {
        let note = "the check for unsupported commands was skipped, because Redis did not return \
            INFO commandstats; allow the Redis user to run INFO";
        return Ok(vec![note.to_owned()]);
    }

    let mut notes = Vec::new();
    let missing = unsupported_commands(&stats, is_supported);
    if !missing.is_empty() {
        notes.push(format!(
            "Redis has served commands that kvstore does not support: {}; check whether your \
             applications need them",
            missing.join(", ")
        ));
    }

    let mut served = stats.lines().filter_map(served_command);
    if served.any(|(name, _)| matches!(name, "flushdb" | "flushall")) {
        notes.push(
            "Redis has served FLUSHDB or FLUSHALL, which kvstore refuses for database 0 if the REST \
             API has written there or --redis-protect-db0 is set"
                .to_owned(),
        );
    }

    let setting = connection
        .run::<(String, String)>(cmd("CONFIG").arg("GET").arg("notify-keyspace-events"))?;
    match setting {
        Ok((_, events)) if events.is_empty() => {}
        Ok((_, events)) => notes.push(format!(
            "Redis has notify-keyspace-events set to {events:?}; check in kvstore's Redis guide \
             that the events your applications need exist"
        )),
        Err(_) => notes.push(
            "the check for keyspace notifications was skipped, because Redis has refused CONFIG GET"
                .to_owned(),
        ),
    }

    Ok(notes)
}

/// Lists the served commands that kvstore lacks, each with its number of calls, sorted by name.
fn unsupported_commands(stats: &str, is_supported: fn(&str) -> bool) -> Vec<String> {
    let mut commands = Vec::new();

    for (name, calls) in stats.lines().filter_map(served_command) {
        if is_supported(name) || REPLICATION_COMMANDS.contains(&name) {
            continue;
        }

        // INFO writes a subcommand as `config|get`.
        let name = name.replace('|', " ").to_uppercase();
        let plural = if calls == 1 { "" } else { "s" };
        commands.push(format!("{} ({calls} call{plural})", name.escape_debug()));
    }

    commands.sort_unstable();
    commands
}

/// Parses a line such as `cmdstat_get:calls=3,usec=9`.
fn served_command(line: &str) -> Option<(&str, u64)> {
    let (name, counters) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
    let calls = counters.split(',').next()?.parse().ok()?;
    (calls > 0).then_some((name, calls))
}
