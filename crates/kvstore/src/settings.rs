//! Settings: what the operator gave, from flags, the environment, a file and the defaults, in this order of weight. The one
//! place where the environment of a server is read; past it, settings are plain values that were checked.

mod archive;
mod args;
mod backup;
mod database;
mod environment;
mod file;
mod flags;
mod log_filter;
mod nodes;
mod origin;
mod tls;
mod token;

use std::net::SocketAddr;

use anyhow::{bail, ensure};
use clap::ValueEnum;
use kvstore_postgres::CacheConfig;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    archive::object_access,
    args::SettingsArgs,
    environment::{
        check_environment, https_proxy, journal_stream, notify_socket, without_unset_variable,
    },
    flags::Settings,
    origin::{EffectiveSetting, explain},
    token::from_file,
};
use crate::limits::MEMORY_MB_MIN;

/// The storage backend. It does not implement `PartialEq`, so that adding a backend causes a compile error in every `match` on it.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Storage {
    Embedded,
    Postgres,
}

/// Whether the server migrates the PostgreSQL schema at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Migrate {
    Run,
    Check,
}

impl Settings {
    /// The cache that was asked for. An empty URL is none: that is how a variable is taken back in many places.
    pub(crate) fn cache(&self) -> Option<CacheConfig> {
        let url = self.redis_url.as_ref().filter(|url| !url.is_empty())?;
        Some(CacheConfig { ca_file: self.redis_ca_file.clone(), ..CacheConfig::new(url) })
    }

    /// Whether a mode of the cache was asked for, as in earlier versions.
    pub(crate) const fn has_cache_mode(&self) -> bool {
        self.cache.is_some()
    }

    /// With the port that was given by itself, and origins in the form in which browsers send them.
    fn normalized(mut self) -> Self {
        if let Some(port) = self.port {
            self.listen.set_port(port);
        }
        for origin in &mut self.cors_origins {
            *origin = origin.trim().trim_end_matches('/').to_ascii_lowercase();
        }
        self
    }

    /// Whether they can be meant.
    fn check(&self) -> anyhow::Result<()> {
        self.check_database()?;
        self.check_tls()?;
        self.other_nodes()?;
        self.cluster()?;
        self.check_backups()?;
        self.check_archive()?;
        let minimum = MEMORY_MB_MIN;
        ensure!(
            self.memory_mb >= minimum,
            "memory_mb is {}; give at least {minimum}",
            self.memory_mb
        );
        ensure!(
            self.memory_mb <= 1 << 30,
            "memory_mb is {}, which no machine has; it is counted in MiB",
            self.memory_mb
        );
        ensure!(self.max_value_bytes > 0, "max_value_bytes is 0; give at least 1");
        ensure!(
            self.max_body_bytes >= self.max_value_bytes,
            "max_body_bytes is {}, less than max_value_bytes ({}): no value of that size could be sent",
            self.max_body_bytes,
            self.max_value_bytes
        );
        ensure!(self.max_connections > 0, "max_connections is 0; give at least 1");
        ensure!(
            self.free_space_floor_mb <= 1 << 30,
            "free_space_floor_mb is {}; it is counted in MiB",
            self.free_space_floor_mb
        );
        ensure!(
            self.changes_kept_mb <= 1 << 30,
            "changes_kept_mb is {}; it is counted in MiB",
            self.changes_kept_mb
        );
        ensure!(
            self.changes_kept_hours <= 1 << 20,
            "changes_kept_hours is {}; give fewer than a hundred years",
            self.changes_kept_hours
        );
        let election = self.election_timeout_ms;
        ensure!(
            (100..=60_000).contains(&election),
            "election_timeout_ms is {election}; use a value from 100 to 60000 milliseconds"
        );
        self.check_token()?;
        let exposed = [self.listen]
            .into_iter()
            .chain(self.redis_listen)
            .find(|address| !address.ip().is_loopback());
        if let Some(address) = exposed.filter(|_| self.token.is_none() && !self.insecure_no_auth) {
            bail!(
                "listening on {address} lets other machines read and write without a token; set KVSTORE_TOKEN, \
                 or listen on 127.0.0.1, or say --insecure-no-auth if the network is trusted"
            );
        }
        Ok(())
    }
}

/// An address; a port alone is one of this machine.
fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let address = if text.starts_with(':') { format!("127.0.0.1{text}") } else { text.to_owned() };
    address.parse().map_err(|_| {
        "an address is an IP address and a port, as 127.0.0.1:8000 or [::]:8000; for another port alone there is --port".into()
    })
}

/// Mebibytes, or a number with M or G behind it.
fn parse_mib(text: &str) -> Result<u64, String> {
    let (number, unit) = match text.strip_suffix(['G', 'g']) {
        Some(number) => (number, 1_024),
        None => (text.strip_suffix(['M', 'm']).unwrap_or(text), 1),
    };
    let mib = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit));
    mib.ok_or_else(|| "a size is a whole number of MiB, or one with M or G behind it".into())
}

#[cfg(test)]
impl Default for Settings {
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
    fn sizes_and_addresses_accept_common_notations() {
        for (text, mib) in [("512", 512), ("512M", 512), ("2G", 2_048), ("1g", 1_024)] {
            assert_eq!(parse_mib(text), Ok(mib), "{text}");
        }
        for text in ["", "G", "1.5G", "-1", "1T", "99999999999999999999G"] {
            assert!(parse_mib(text).is_err(), "{text} was taken");
        }
        assert_eq!(
            parse_listen(":8001").map(|address| address.to_string()).as_deref(),
            Ok("127.0.0.1:8001")
        );
        assert!(parse_listen("8001").is_err() && parse_listen("localhost:8001").is_err());
    }
}
