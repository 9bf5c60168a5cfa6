//! Notices what tracking does not report about a Redis server: a restart, `SWAPDB`, and the cause of a
//! deletion if it was an eviction. All of these need INFO.

use anyhow::{anyhow, ensure};
use redis::cmd;

use super::{connection::RedisConnection, server_info::ServerInfo};

const RESTARTED: &str = "Redis has restarted, or another server now has its address. The import \
    has kept its copies, because they may be the only ones; check the data in Redis";

pub(super) const SWAPPED: &str = "databases may have been swapped";

pub(super) struct ServerHistory {
    run_id: String,
    counters: Counters,
    /// The number of keys that Redis has evicted since the import has connected.
    evicted_keys: u64,
}

struct Counters {
    commands: Option<u64>,
    evicted_keys: u64,
    swaps: Option<String>,
    /// `CONFIG RESETSTAT` clears the count of swaps, but is then counted itself.
    resets: Option<String>,
}

impl ServerHistory {
    /// Returns `None` if the server does not identify itself.
    pub(super) fn start(
        connection: &mut RedisConnection,
        info: &ServerInfo,
    ) -> anyhow::Result<Option<Self>> {
        let Some(run_id) = info.field("run_id") else { return Ok(None) };
        let counters = Counters::read(connection, info)?;
        Ok(Some(Self { run_id: run_id.to_owned(), counters, evicted_keys: 0 }))
    }

    /// Returns whether databases may have been swapped since the last call. Fails after a restart.
    pub(super) fn advance(
        &mut self,
        connection: &mut RedisConnection,
        info: &ServerInfo,
    ) -> anyhow::Result<bool> {
        ensure!(info.field("run_id") == Some(&self.run_id), RESTARTED);

        let earlier = std::mem::replace(&mut self.counters, Counters::read(connection, info)?);
        let now = &self.counters;
        self.evicted_keys += now.evicted_keys.saturating_sub(earlier.evicted_keys);

        let was_reset = now.commands < earlier.commands || now.resets != earlier.resets;
        Ok(was_reset || now.swaps != earlier.swaps)
    }

    pub(super) const fn evicted_keys(&self) -> u64 {
        self.evicted_keys
    }
}

impl Counters {
    fn read(connection: &mut RedisConnection, info: &ServerInfo) -> anyhow::Result<Self> {
        let text = connection.run::<String>(cmd("INFO").arg("commandstats"))?;
        let text =
            text.map_err(|error| anyhow!("Redis has rejected INFO commandstats: {error}"))?;

        // The other figures on the line also count the calls that were rejected.
        let calls = |prefix: &str| {
            let figures = text.lines().find_map(|line| line.strip_prefix(prefix))?;
            let calls = figures.split(",usec_per_call").next()?;
            (!calls.starts_with("calls=0,")).then(|| calls.to_owned())
        };
        Ok(Self {
            commands: info.number("total_commands_processed"),
            evicted_keys: info.number("evicted_keys").unwrap_or(0),
            swaps: calls("cmdstat_swapdb:"),
            resets: calls("cmdstat_config|resetstat:"),
        })
    }
}
