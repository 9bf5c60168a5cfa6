//! Settings: what the operator gave, from flags, the environment, a file and the defaults, in this order of weight. The one
//! place where the environment of a server is read; past it, settings are plain values that were checked.

mod archive;
mod backup;
mod database;
mod environment;
mod file;
mod given;
mod log_filter;
mod nodes;
mod origin;
mod tls;
mod token;

use std::{net::SocketAddr, path::PathBuf};

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use kvstore_postgres::{CacheConfig, Pooling};
use kvstore_types::limits;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    archive::object_access,
    environment::{check_environment, https_proxy, journal_stream, notify_socket, without_unset_variable},
    given::Given,
    origin::{Explained, explain},
    token::of_file as token_of_file,
};
use crate::{limits::MEMORY_MB_MIN, span::parse_seconds};

/// The data tier. It has no `==`: a `match` shows each place that a new kind has to be thought of.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Storage {
    Embedded,
    Postgres,
}

/// What a start does about missing tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Migrate {
    Run,
    Check,
}

/// The settings in force: each with its flag, its variable, its name in a file, its default, and what `--help` says of it.
#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// A TOML file with settings; its names are those of the flags, with underscores
    #[arg(long, env = "KVSTORE_CONFIG", value_name = "FILE")]
    #[serde(skip)]
    config: Option<PathBuf>,

    /// The address to listen on; `:8000` is that port of this machine alone, and port 0 a free one
    #[arg(long, env = "KVSTORE_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:8000", value_parser = parse_listen)]
    pub(crate) listen: SocketAddr,

    /// Another port on the same address
    #[arg(long, env = "KVSTORE_PORT", value_name = "PORT")]
    port: Option<u16>,

    /// A second address, for Redis's protocol, such as `:6379`
    #[arg(long, env = "KVSTORE_REDIS_LISTEN", value_name = "IP:PORT", value_parser = parse_listen)]
    pub(crate) redis_listen: Option<SocketAddr>,

    /// Where the data lies; it is made if it is not there
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR", default_value = "./kvstore-data")]
    pub(crate) data_dir: PathBuf,

    /// The data tier
    #[arg(long, env = "KVSTORE_STORAGE", value_name = "NAME", default_value = "embedded")]
    pub(crate) storage: Storage,

    /// Redis, as a cache before PostgreSQL: `redis://[user:password@]host:port[/database]`, or `rediss://` with TLS [default: no cache]
    #[arg(long, env = "REDIS_URL", hide_env_values = true, value_name = "URL")]
    redis_url: Option<String>,

    /// With `rediss://`: a PEM file with the certificates of the authorities that are trusted [default: those of the machine]
    #[arg(long, env = "KVSTORE_REDIS_CA_FILE", value_name = "FILE")]
    redis_ca_file: Option<PathBuf>,

    /// What earlier versions had a choice of. It is taken and means nothing
    #[arg(long, env = "KVSTORE_CACHE", value_name = "MODE", hide = true)]
    cache: Option<String>,

    /// With `postgres`: where the database is, as postgres://user:password@host:port/database?sslmode=verify-full
    #[arg(long, env = "KVSTORE_DATABASE_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) database_url: Option<String>,

    /// Connections to the database that this node holds at most
    #[arg(long, env = "KVSTORE_DATABASE_CONNECTIONS", value_name = "N", default_value_t = limits::DATABASE_CONNECTIONS_MAX_DEFAULT)]
    pub(crate) database_connections: usize,

    /// `transaction` behind a pooler (PgBouncer) in transaction mode
    #[arg(long, env = "KVSTORE_DATABASE_POOLING", value_name = "MODE", default_value = Pooling::default().as_str())]
    database_pooling: String,

    /// Whether a start makes missing tables, or refuses and leaves it to `kvstore migrate`
    #[arg(long, env = "KVSTORE_MIGRATE", value_name = "WORD", default_value = "run")]
    pub(crate) migrate: Migrate,

    /// In place of a URL: the host of the database [default: 127.0.0.1]
    #[arg(long, env = "POSTGRES_HOST", value_name = "HOST")]
    pub(crate) postgres_host: Option<String>,

    /// Its port [default: 5432]
    #[arg(long, env = "POSTGRES_PORT", value_name = "PORT")]
    pub(crate) postgres_port: Option<u16>,

    /// The role [default: postgres]
    #[arg(long, env = "POSTGRES_USER", value_name = "ROLE")]
    pub(crate) postgres_user: Option<String>,

    /// Its password; better given in the environment than as a flag, which others can see
    #[arg(long, env = "POSTGRES_PASSWORD", hide_env_values = true, value_name = "PASSWORD")]
    pub(crate) postgres_password: Option<String>,

    /// The database [default: the role's name]
    #[arg(long, env = "POSTGRES_DB", value_name = "NAME")]
    pub(crate) postgres_db: Option<String>,

    /// What is asked of TLS: disable, prefer, require, verify-ca or verify-full [default: prefer]
    #[arg(long, env = "POSTGRES_SSLMODE", value_name = "MODE")]
    pub(crate) postgres_sslmode: Option<String>,

    /// A PEM file with the certificates of the authorities that are trusted, or `system` [default: system]
    #[arg(long, env = "POSTGRES_SSLROOTCERT", value_name = "FILE")]
    pub(crate) postgres_sslrootcert: Option<String>,

    /// Serve HTTPS, with the certificate in this PEM file, and those between it and its authority behind it; read again when it changes
    #[arg(long, env = "KVSTORE_TLS_CERT", value_name = "FILE")]
    tls_cert: Option<PathBuf>,

    /// A PEM file with the key of the certificate
    #[arg(long, env = "KVSTORE_TLS_KEY", value_name = "FILE")]
    tls_key: Option<PathBuf>,

    /// Serve HTTPS to try it, with a self-signed certificate that is made in the data directory
    #[arg(long)]
    pub(crate) tls_self_signed: bool,

    /// For other nodes with `https://`: a PEM file with the certificates that are trusted [default: those of the machine]
    #[arg(long, env = "KVSTORE_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,

    /// The nodes of a cluster, three or five, this one among them; with `postgres`, the other nodes on the database, which health tells of:
    /// host:port or URLs with commas between, or a JSON array of {"url": ...}
    #[arg(long, env = "REPLICA_NODES", value_name = "NODES")]
    replica_nodes: Option<String>,

    /// What the nodes of a cluster know and nobody else; each must be given the same
    #[arg(long, env = "KVSTORE_CLUSTER_SECRET", value_name = "SECRET", hide_env_values = true)]
    pub(crate) cluster_secret: Option<String>,

    /// A second secret that other nodes may have, while the secret is changed node by node
    #[arg(long, env = "KVSTORE_CLUSTER_SECRET_ALSO", value_name = "SECRET", hide_env_values = true)]
    pub(crate) cluster_secret_also: Option<String>,

    /// How long a cluster node waits for its leader before it starts an election, in milliseconds. Use the same value on all nodes: at least
    /// five times their round-trip time and twice the time of a disk sync
    #[arg(long, env = "KVSTORE_ELECTION_TIMEOUT_MS", value_name = "MS", default_value_t = kvstore_cluster::ELECTION_TIMEOUT_MS_DEFAULT)]
    pub(crate) election_timeout_ms: u64,

    /// The memory budget of caches, write buffers and requests in flight, in MiB; or with a unit, as 512M or 2G
    #[arg(long, env = "KVSTORE_MEMORY_MB", value_name = "MIB", default_value_t = limits::MEMORY_MB_DEFAULT, value_parser = parse_mib)]
    pub(crate) memory_mb: u64,

    /// Bytes of a value, at most
    #[arg(long, env = "KVSTORE_MAX_VALUE_BYTES", value_name = "BYTES", default_value_t = limits::VALUE_BYTES_MAX_DEFAULT)]
    pub(crate) max_value_bytes: usize,

    /// Bytes of a request body, at most
    #[arg(long, env = "KVSTORE_MAX_BODY_BYTES", value_name = "BYTES", default_value_t = limits::BODY_BYTES_MAX_DEFAULT)]
    pub(crate) max_body_bytes: usize,

    /// Connections held at one time
    #[arg(long, env = "KVSTORE_MAX_CONNECTIONS", value_name = "N", default_value_t = limits::CONNECTIONS_MAX_DEFAULT)]
    pub(crate) max_connections: usize,

    /// Below this much free disk space, in MiB, puts are refused
    #[arg(long, env = "KVSTORE_FREE_SPACE_FLOOR_MB", value_name = "MIB", default_value_t = limits::FREE_SPACE_FLOOR_BYTES_DEFAULT >> 20)]
    pub(crate) free_space_floor_mb: u64,

    /// Changes that are kept for `kvstore watch` and others who follow them, in MiB of log
    #[arg(long, env = "KVSTORE_CHANGES_KEPT_MB", value_name = "MIB", default_value_t = limits::CHANGES_KEPT_BYTES_DEFAULT >> 20)]
    pub(crate) changes_kept_mb: u64,

    /// Older ones are deleted, as more is written and at a start
    #[arg(long, env = "KVSTORE_CHANGES_KEPT_HOURS", value_name = "HOURS", default_value_t = limits::CHANGES_KEPT_HOURS_DEFAULT)]
    pub(crate) changes_kept_hours: u64,

    /// The deliberate fault of this server
    #[cfg(feature = "mutants")]
    #[arg(long, env = "KVSTORE_MUTANT", hide = true)]
    pub(crate) mutant: Option<String>,

    /// Back up into this directory on a schedule; it must be there, best on another disk [default: no backups]
    #[arg(long, env = "KVSTORE_BACKUP_DIR", value_name = "DIR")]
    backup_dir: Option<PathBuf>,

    /// From one such backup to the next: seconds, or a number with m, h, d or w behind it [default: 1d]
    #[arg(long, env = "KVSTORE_BACKUP_EVERY", value_name = "TIME", value_parser = parse_seconds)]
    backup_every: Option<u64>,

    /// How many of them are kept [default: 7]
    #[arg(long, env = "KVSTORE_BACKUP_KEEP", value_name = "N")]
    backup_keep: Option<usize>,

    /// Archive continuously to `s3://BUCKET/PATH`, or to a directory that is there; one place for one store [default: no archive]
    #[arg(long, env = "KVSTORE_ARCHIVE", value_name = "PLACE")]
    archive: Option<String>,

    /// How far the archive may be behind: seconds, or a number with m or h behind it [default: 10s]
    #[arg(long, env = "KVSTORE_ARCHIVE_EVERY", value_name = "TIME", value_parser = parse_seconds)]
    archive_every: Option<u64>,

    /// How far back you can restore from the archive [default: the value recorded in the archive, or 7d]
    #[arg(long, env = "KVSTORE_ARCHIVE_KEEP", value_name = "TIME", value_parser = parse_seconds)]
    archive_keep: Option<u64>,

    /// How long a shutdown waits for requests under way, in milliseconds
    #[arg(long, env = "KVSTORE_DRAIN_MS", value_name = "MS", default_value_t = limits::DRAIN_MS_MAX_DEFAULT)]
    pub(crate) drain_ms: u64,

    /// The bearer token that each request must carry; better given in the environment than as a flag, which others can see
    #[arg(long, env = "KVSTORE_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    pub(crate) token: Option<String>,

    /// A file with that token, which is read again when it changes
    #[arg(long, env = "KVSTORE_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,

    /// Listen off loopback without a token: everyone who reaches the port can read and write everything
    #[arg(long)]
    insecure_no_auth: bool,

    /// Names that the Host header may have besides loopback and the listen address, with commas between
    #[arg(long, env = "KVSTORE_ALLOWED_HOSTS", value_name = "NAMES", value_delimiter = ',')]
    pub(crate) allowed_hosts: Vec<String>,

    /// Origins whose pages may call the API (CORS), with commas between [default: none]
    #[arg(long, env = "KVSTORE_CORS_ORIGINS", value_name = "ORIGINS", value_delimiter = ',')]
    pub(crate) cors_origins: Vec<String>,

    /// The URL under which others reach this node, with the base path [default: `http://LISTEN/kv-store/v1`]
    #[arg(long, env = "KVSTORE_NODE_URL", value_name = "URL")]
    pub(crate) node_url: Option<String>,

    /// What is logged: error, warn, info, debug or trace, or target=level pairs
    #[arg(long, env = "KVSTORE_LOG", value_name = "LEVEL", default_value = "info")]
    pub(crate) log: String,
}

impl Settings {
    /// The cache that was asked for. An empty URL is none: that is how a variable is taken back in many places.
    pub(crate) fn cache(&self) -> Option<CacheConfig> {
        let url = self.redis_url.as_ref().filter(|url| !url.is_empty())?;
        Some(CacheConfig { ca_file: self.redis_ca_file.clone(), ..CacheConfig::new(url) })
    }

    /// Whether a mode of the cache was asked for, as in earlier versions.
    pub(crate) const fn names_cache_mode(&self) -> bool {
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
        let least = MEMORY_MB_MIN;
        ensure!(self.memory_mb >= least, "memory_mb is {}; give at least {least}", self.memory_mb);
        ensure!(self.memory_mb <= 1 << 30, "memory_mb is {}, which no machine has; it is counted in MiB", self.memory_mb);
        ensure!(self.max_value_bytes > 0, "max_value_bytes is 0; give at least 1");
        ensure!(
            self.max_body_bytes >= self.max_value_bytes,
            "max_body_bytes is {}, less than max_value_bytes ({}): no value of that size could be sent",
            self.max_body_bytes,
            self.max_value_bytes
        );
        ensure!(self.max_connections > 0, "max_connections is 0; give at least 1");
        ensure!(self.free_space_floor_mb <= 1 << 30, "free_space_floor_mb is {}; it is counted in MiB", self.free_space_floor_mb);
        ensure!(self.changes_kept_mb <= 1 << 30, "changes_kept_mb is {}; it is counted in MiB", self.changes_kept_mb);
        ensure!(self.changes_kept_hours <= 1 << 20, "changes_kept_hours is {}; give fewer than a hundred years", self.changes_kept_hours);
        let election = self.election_timeout_ms;
        ensure!((100..=60_000).contains(&election), "election_timeout_ms is {election}; use a value from 100 to 60000 milliseconds");
        self.check_token()?;
        let exposed = [self.listen].into_iter().chain(self.redis_listen).find(|address| !address.ip().is_loopback());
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
    let whole = if text.starts_with(':') { format!("127.0.0.1{text}") } else { text.to_owned() };
    whole.parse().map_err(|_| {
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
        let matches = Self::augment_args(clap::Command::new("settings")).get_matches_from([""]);
        clap::FromArgMatches::from_arg_matches(&matches).expect("defaults")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_addresses_are_taken_as_people_write_them() {
        for (text, mib) in [("512", 512), ("512M", 512), ("2G", 2_048), ("1g", 1_024)] {
            assert_eq!(parse_mib(text), Ok(mib), "{text}");
        }
        for text in ["", "G", "1.5G", "-1", "1T", "99999999999999999999G"] {
            assert!(parse_mib(text).is_err(), "{text} was taken");
        }
        assert_eq!(parse_listen(":8001").map(|address| address.to_string()).as_deref(), Ok("127.0.0.1:8001"));
        assert!(parse_listen("8001").is_err() && parse_listen("localhost:8001").is_err());
    }
}
