//! The server settings. In order of precedence, they come from flags, environment variables, a
//! settings file and the defaults. Only this module reads the server's environment, and the rest of
//! the code receives validated values.

mod archive;
mod args;
mod backup;
mod cache;
mod database;
mod environment;
mod eviction;
mod file;
mod flags;
mod listen;
mod local_server;
mod log_filter;
mod mistakes;
mod nodes;
mod origin;
mod paths;
mod similar_names;
mod tls;
mod token;
mod unknown_variables;
mod warnings;

use std::net::SocketAddr;

use anyhow::{bail, ensure};
use clap::ValueEnum;
use kvstore_storage::TimeLimits;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    archive::aws_settings,
    args::SettingsArgs,
    database::MigrateSetting,
    environment::{
        check_environment, https_proxy, journal_stream, notify_socket, variable,
        without_ignored_variable,
    },
    flags::ServerSettings,
    listen::{RedisListen, local_client_address},
    local_server::LocalServer,
    mistakes::{check_literal, check_secret},
    origin::{EffectiveSetting, explain},
    paths::with_path_expansion,
    token::{check_token, read_token},
    unknown_variables::find_unknown_variables,
};
use crate::limits::{CONNECTIONS_PER_MB_MAX, MEMORY_MB_MIN};

/// The largest value of a setting in MiB. A larger number was probably meant as bytes.
const SIZE_MB_MAX: u64 = 1 << 30;
const CHANGES_KEPT_HOURS_MAX: u64 = 1 << 20;

/// The storage backend. It does not implement `PartialEq`, so that adding a backend causes a
/// compile error in every `match` on it.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StorageBackend {
    Embedded,
    Postgres,
}

impl ServerSettings {
    /// Returns the address of the Redis listener, if there is one.
    pub(crate) fn redis_address(&self) -> Option<SocketAddr> {
        self.redis_listen.map(|redis| redis.address(self.listen))
    }

    /// Returns the first listener address that other machines can reach.
    pub(crate) fn exposed_address(&self) -> Option<SocketAddr> {
        let mut addresses = [self.listen].into_iter().chain(self.redis_address());
        addresses.find(|address| !address.ip().is_loopback())
    }

    /// Returns `--max-connections`, or less if the memory budget does not allow that many.
    pub(crate) fn connections_max(&self) -> usize {
        self.max_connections.min(self.connections_allowed_by_memory())
    }

    fn connections_allowed_by_memory(&self) -> usize {
        usize::try_from(self.memory_mb).unwrap_or(usize::MAX).saturating_mul(CONNECTIONS_PER_MB_MAX)
    }

    pub(crate) fn time_limits(&self) -> &'static TimeLimits {
        if self.time_limits == "long" { TimeLimits::LONG } else { TimeLimits::PRODUCTION }
    }

    /// Applies `--port` to the listen address, separates the hosts, converts CORS origins to the
    /// format that browsers send, and trims the cache prefixes.
    fn normalized(mut self) -> Self {
        if let Some(port) = self.port {
            self.listen.set_port(port);
        }
        self.allowed_hosts = split_hosts(&self.allowed_hosts);
        self.cors_origins = split_hosts(&self.cors_origins);
        for origin in &mut self.cors_origins {
            *origin = origin.trim().trim_end_matches('/').to_ascii_lowercase();
        }
        self.eviction.normalize();
        self
    }

    /// Validates the settings.
    fn check(&self) -> anyhow::Result<()> {
        self.check_addresses()?;
        self.database.check(self.storage)?;
        self.database.check_routing(self.storage, self.cache.config().is_some())?;
        self.tls.check()?;
        // These two methods validate the list of nodes. Their results are not needed here.
        self.other_nodes()?;
        self.cluster_node_urls()?;
        self.backup.check(self.storage)?;
        self.archive.check(self.storage)?;
        self.check_memory_budget()?;
        self.check_request_limits()?;
        self.check_disk_limits()?;
        self.eviction.check(self.storage)?;
        self.check_election_timeout()?;
        self.check_secrets()?;
        self.check_listeners()
    }

    /// A URL accepts quotes and placeholders in its host name, so the server would start with them
    /// and then wait for that host.
    fn check_addresses(&self) -> anyhow::Result<()> {
        let addresses = [
            ("replica_nodes", self.replica_nodes.as_deref()),
            ("node_url", self.node_url.as_deref()),
            ("postgres_host", self.database.host()),
        ];
        for (name, address) in addresses {
            check_literal(name, address.unwrap_or_default().trim())?;
        }
        Ok(())
    }

    fn check_memory_budget(&self) -> anyhow::Result<()> {
        ensure!(
            self.memory_mb >= MEMORY_MB_MIN,
            "memory_mb is {}; it must be at least {MEMORY_MB_MIN}",
            self.memory_mb
        );
        ensure!(
            self.memory_mb <= SIZE_MB_MAX,
            "memory_mb is {}, which is too large; the unit is MiB",
            self.memory_mb
        );
        Ok(())
    }

    fn check_request_limits(&self) -> anyhow::Result<()> {
        ensure!(self.max_value_bytes > 0, "max_value_bytes is 0; it must be at least 1");
        ensure!(
            self.max_body_bytes >= self.max_value_bytes,
            "max_body_bytes ({}) is less than max_value_bytes ({}), so a value of the maximum \
             size could not be sent",
            self.max_body_bytes,
            self.max_value_bytes
        );
        ensure!(self.max_connections > 0, "max_connections is 0; it must be at least 1");
        Ok(())
    }

    fn check_disk_limits(&self) -> anyhow::Result<()> {
        ensure!(
            self.free_space_floor_mb <= SIZE_MB_MAX,
            "free_space_floor_mb is {}, which is too large; the unit is MiB",
            self.free_space_floor_mb
        );
        ensure!(
            self.changes_kept_mb <= SIZE_MB_MAX,
            "changes_kept_mb is {}, which is too large; the unit is MiB",
            self.changes_kept_mb
        );
        ensure!(
            self.changes_kept_hours <= CHANGES_KEPT_HOURS_MAX,
            "changes_kept_hours is {}, which is too large; use less than a hundred years",
            self.changes_kept_hours
        );
        Ok(())
    }

    fn check_election_timeout(&self) -> anyhow::Result<()> {
        let election = self.election_timeout_ms;
        ensure!(
            (100..=60_000).contains(&election),
            "election_timeout_ms is {election}; use a value from 100 to 60000 milliseconds"
        );
        Ok(())
    }

    fn check_listeners(&self) -> anyhow::Result<()> {
        let shares_port =
            self.redis_address().is_some_and(|redis| listen::overlap(redis, self.listen));
        ensure!(
            !shares_port,
            "HTTP and the Redis protocol cannot share port {}; choose another port with \
             --redis-listen",
            self.listen.port()
        );

        let lacks_token = self.token.is_none() && !self.insecure_no_auth;
        if lacks_token && let Some(address) = self.exposed_address() {
            bail!(
                "listening on {address} would let other machines read and write without a token; \
                 set KVSTORE_TOKEN, listen on 127.0.0.1, or pass --insecure-no-auth if the \
                 network is trusted"
            );
        }
        Ok(())
    }
}

/// No host name contains a comma, so an element of the settings file that has one lists several.
fn split_hosts(elements: &[String]) -> Vec<String> {
    elements.iter().flat_map(|element| element.split(',')).map(str::to_owned).collect()
}

/// Parses a size in MiB, with an optional `M` or `G` suffix.
fn parse_mib(text: &str) -> Result<u64, String> {
    let (number, unit) = match text.strip_suffix(['G', 'g']) {
        Some(number) => (number, 1_024),
        None => (text.strip_suffix(['M', 'm']).unwrap_or(text), 1),
    };

    let mib = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    mib.ok_or_else(|| "expected an integer number of MiB, optionally with the suffix M or G".into())
}

#[cfg(test)]
impl Default for ServerSettings {
    fn default() -> Self {
        let matches = <Self as clap::Args>::augment_args(clap::Command::new("settings"))
            .get_matches_from([""]);
        clap::FromArgMatches::from_arg_matches(&matches).expect("defaults")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_accept_common_notations() {
        for (text, mib) in [("512", 512), ("512M", 512), ("2G", 2_048), ("1g", 1_024)] {
            assert_eq!(parse_mib(text), Ok(mib), "{text}");
        }
        for text in ["", "G", "1.5G", "-1", "1T", "99999999999999999999G"] {
            assert!(parse_mib(text).is_err(), "{text} was accepted");
        }
    }
}
