//! Defines the server settings. `kvstore config` prints them in the order of the fields, while
//! `--help` groups them by heading.
//!
//! The settings of some features are separate types, each in the file that validates them. They
//! are flattened, so their flags and their names in the settings file have no prefix.

use std::{net::SocketAddr, path::PathBuf};

use clap::Args;
use kvstore_types::limits;
use serde::{Deserialize, Serialize};

use super::{
    StorageBackend,
    archive::ArchiveSettings,
    backup::BackupSettings,
    cache::CacheSettings,
    database::DatabaseSettings,
    eviction::EvictionSettings,
    listen::{RedisListen, parse_listen, parse_redis_listen},
    parse_mib,
    tls::TlsSettings,
};

const GENERAL: &str = "General settings";
const NETWORK: &str = "Network";
pub(super) const CACHE: &str = "Redis cache";
pub(super) const POSTGRES: &str = "PostgreSQL";
pub(super) const TLS: &str = "TLS";
const CLUSTER: &str = "Cluster";
pub(super) const LIMITS: &str = "Limits and retention";
pub(super) const BACKUP: &str = "Backups and archiving";
const ACCESS: &str = "Access control";

/// The server settings. Each field defines a flag, an environment variable, a name in the settings
/// file, a default and a help text.
#[derive(Clone, Args, Serialize, Deserialize)]
#[group(skip)]
#[serde(deny_unknown_fields)]
pub(crate) struct ServerSettings {
    /// TOML file with settings
    ///
    /// The file uses the flag names with underscores, such as `data_dir`.
    #[arg(long, env = "KVSTORE_CONFIG", value_name = "FILE", help_heading = GENERAL)]
    #[serde(skip)]
    pub(super) config: Option<PathBuf>,

    /// Address for the REST API
    ///
    /// `:8000` means 127.0.0.1:8000, and port 0 selects a free port. A non-loopback address
    /// requires a token or `--insecure-no-auth`.
    #[arg(long, env = "KVSTORE_LISTEN", value_name = "IP:PORT", default_value = "127.0.0.1:8000", value_parser = parse_listen)]
    #[arg(help_heading = NETWORK)]
    pub(crate) listen: SocketAddr,

    /// Override the port of `--listen`
    #[arg(long, env = "KVSTORE_PORT", value_name = "PORT", help_heading = NETWORK)]
    pub(super) port: Option<u16>,

    /// Port or address on which to serve the Redis protocol, such as `6379`
    ///
    /// A bare port uses the host of `--listen`, while `:6379` and `localhost:6379` mean
    /// 127.0.0.1:6379. The Redis port shares the TLS certificate, connection limit and token
    /// requirement of the REST API.
    #[arg(long, env = "KVSTORE_REDIS_LISTEN", value_name = "[IP:]PORT", value_parser = parse_redis_listen, help_heading = NETWORK)]
    pub(crate) redis_listen: Option<RedisListen>,

    /// Data directory, which is created if necessary
    ///
    /// If an existing directory is open to all users, the server removes that access at startup, or
    /// warns if another user owns the directory. Group permissions do not change.
    #[arg(long, env = "KVSTORE_DATA_DIR", value_name = "DIR", default_value = "./kvstore-data", help_heading = GENERAL)]
    pub(crate) data_dir: PathBuf,

    /// Storage backend
    #[arg(long, env = "KVSTORE_STORAGE", value_name = "NAME", default_value = "embedded", help_heading = GENERAL)]
    pub(crate) storage: StorageBackend,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) cache: CacheSettings,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) database: DatabaseSettings,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) tls: TlsSettings,

    /// Addresses of all cluster nodes, including this one
    ///
    /// A cluster has three or five nodes. Use comma-separated URLs or `host:port` pairs, or a JSON
    /// array of `{"url": ...}` objects. With PostgreSQL, this setting does not form a cluster. It
    /// only lists the nodes that appear in the health response.
    #[arg(long, env = "REPLICA_NODES", value_name = "NODES", help_heading = CLUSTER)]
    pub(super) replica_nodes: Option<String>,

    /// Shared secret that cluster nodes use to authenticate each other
    ///
    /// Nodes with a token or a non-loopback address require a secret of at least 16 bytes.
    #[arg(long, env = "KVSTORE_CLUSTER_SECRET", value_name = "SECRET", hide_env_values = true, help_heading = CLUSTER)]
    pub(crate) cluster_secret: Option<String>,

    /// Additional secret to accept from other nodes while you rotate the shared secret
    #[arg(long, env = "KVSTORE_CLUSTER_SECRET_ALSO", value_name = "SECRET", hide_env_values = true, help_heading = CLUSTER)]
    pub(crate) cluster_secret_also: Option<String>,

    /// How long a node waits for its leader before starting an election, from 100 to 60000 ms
    ///
    /// Use the same value on all nodes. It should be at least five times the round-trip time
    /// between them, and at least twice the time of a disk sync.
    #[arg(long, env = "KVSTORE_ELECTION_TIMEOUT_MS", value_name = "MS", default_value_t = kvstore_cluster::ELECTION_TIMEOUT_MS_DEFAULT)]
    #[arg(help_heading = CLUSTER)]
    pub(crate) election_timeout_ms: u64,

    /// Memory budget for caches, write buffers and requests, in MiB
    ///
    /// The minimum is 64. You can also specify a unit, as in 512M or 2G. If the cgroup (container)
    /// or one of its parents has a memory limit below 1 GiB, such as `memory.max` or `memory.high`,
    /// the default is half of that limit.
    #[arg(long, env = "KVSTORE_MEMORY_MB", value_name = "MIB", default_value_t = limits::MEMORY_MB_DEFAULT, value_parser = parse_mib)]
    #[arg(help_heading = LIMITS)]
    pub(crate) memory_mb: u64,

    /// Maximum size of a value
    #[arg(long, env = "KVSTORE_MAX_VALUE_BYTES", value_name = "BYTES", default_value_t = limits::VALUE_BYTES_MAX_DEFAULT)]
    #[arg(help_heading = LIMITS)]
    pub(crate) max_value_bytes: usize,

    /// Maximum size in KiB of a Redis hash that is stored as one JSON document
    ///
    /// If a hash is larger than this after a Redis write, the server splits it into separately
    /// stored pages. Writing one field then no longer rewrites the whole hash. Use 0 to never split
    /// hashes. HTTP still shows the hash as one JSON object.
    #[arg(long, env = "KVSTORE_HASH_DOCUMENT_MAX_KB", value_name = "KIB", default_value_t = limits::HASH_DOCUMENT_KB_MAX_DEFAULT)]
    #[arg(help_heading = LIMITS)]
    pub(crate) hash_document_max_kb: usize,

    /// Page size of a collection's B+tree (tests use small pages to get deep trees)
    #[arg(long, env = "KVSTORE_COLLECTION_PAGE_BYTES", value_name = "BYTES", hide = true, help_heading = LIMITS)]
    #[arg(value_parser = clap::value_parser!(u16).range(64..=16_384))]
    pub(crate) collection_page_bytes: Option<u16>,

    /// Interval between garbage collector runs (tests use a short one)
    #[arg(long, env = "KVSTORE_COLLECT_EVERY_MS", value_name = "MS", hide = true, help_heading = LIMITS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) collect_every_ms: Option<u32>,

    /// Time limits (tests use long ones, which a busy machine does not reach)
    #[arg(long, env = "KVSTORE_TIME_LIMITS", default_value = "production", hide = true, help_heading = LIMITS)]
    #[arg(value_parser = ["production", "long"])]
    pub(crate) time_limits: String,

    /// Maximum size of a request body, which must be at least `--max-value-bytes`
    #[arg(long, env = "KVSTORE_MAX_BODY_BYTES", value_name = "BYTES", default_value_t = limits::BODY_BYTES_MAX_DEFAULT)]
    #[arg(help_heading = LIMITS)]
    pub(crate) max_body_bytes: usize,

    /// Maximum number of open connections
    ///
    /// The server allows no more than 16 connections per MiB of `--memory-mb`, even if this setting
    /// is higher. With the default budget, that is 8,192 connections. At the limit, the server closes
    /// an idle or stalled connection before it accepts a new one.
    #[arg(long, env = "KVSTORE_MAX_CONNECTIONS", value_name = "N", default_value_t = limits::CONNECTIONS_MAX_DEFAULT)]
    #[arg(help_heading = LIMITS)]
    pub(crate) max_connections: usize,

    /// Free-space threshold in MiB, below which new data is rejected with 507 or OOM
    ///
    /// Reads, deletes, pops and tokens with the `reserve` permission continue. Compactions may use
    /// half of this space, and the server raises the threshold while they need more. A value from 1
    /// to 47 counts as 48, unless the volume is smaller than 192 MiB.
    #[arg(long, env = "KVSTORE_FREE_SPACE_FLOOR_MB", value_name = "MIB", default_value_t = limits::FREE_SPACE_FLOOR_BYTES_DEFAULT >> 20)]
    #[arg(help_heading = LIMITS)]
    pub(crate) free_space_floor_mb: u64,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) eviction: EvictionSettings,

    /// Amount of log to retain for the change feed, in MiB
    ///
    /// The log is deleted in files of 64 MiB, so it can use up to three such files more than this.
    /// With PostgreSQL, every node trims the shared log, so the lowest value of any node applies.
    /// A cluster leader keeps extra log for nodes that lag, and a node that is low on disk space
    /// keeps less.
    #[arg(long, env = "KVSTORE_CHANGES_KEPT_MB", value_name = "MIB", default_value_t = limits::CHANGES_KEPT_BYTES_DEFAULT >> 20)]
    #[arg(help_heading = LIMITS)]
    pub(crate) changes_kept_mb: u64,

    /// How long to retain changes for the change feed, in hours
    ///
    /// Older changes are deleted as new ones are written. With embedded storage, a restart resets
    /// the age of the retained changes to zero.
    #[arg(long, env = "KVSTORE_CHANGES_KEPT_HOURS", value_name = "HOURS", default_value_t = limits::CHANGES_KEPT_HOURS_DEFAULT)]
    #[arg(help_heading = LIMITS)]
    pub(crate) changes_kept_hours: u64,

    /// Deliberate bug to enable, for testing the fault-injection tools
    #[cfg(feature = "mutants")]
    #[arg(long, env = "KVSTORE_MUTANT", hide = true, help_heading = GENERAL)]
    pub(crate) mutant: Option<String>,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) backup: BackupSettings,

    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) archive: ArchiveSettings,

    /// How long shutdown waits for in-flight requests, in milliseconds
    ///
    /// The server then waits up to the same time again for the last archive upload. If that upload
    /// fails, the server exits with code 9.
    #[arg(long, env = "KVSTORE_DRAIN_MS", value_name = "MS", default_value_t = limits::DRAIN_MS_MAX_DEFAULT, help_heading = GENERAL)]
    pub(crate) drain_ms: u64,

    /// Duration from which a request enters the slow log, in milliseconds
    #[arg(long, env = "KVSTORE_SLOW_LOG_MS", value_name = "MS", default_value_t = kvstore_service::SLOW_LOG_MS_DEFAULT, help_heading = GENERAL)]
    pub(crate) slow_log_ms: u32,

    /// Root token, which enables authentication and has all permissions except `reserve`
    ///
    /// Clients send it as a bearer token. Prefer the environment variable, because other local
    /// users can see flags.
    #[arg(long, env = "KVSTORE_TOKEN", hide_env_values = true, value_name = "TOKEN", help_heading = ACCESS)]
    pub(crate) token: Option<String>,

    /// File that contains the root token and is reloaded when it changes
    #[arg(long, env = "KVSTORE_TOKEN_FILE", value_name = "FILE", help_heading = ACCESS)]
    pub(crate) token_file: Option<PathBuf>,

    /// Allow listening on a non-loopback address without a token
    ///
    /// Anyone who can reach the port can then read and write all data.
    #[arg(long, help_heading = ACCESS)]
    pub(super) insecure_no_auth: bool,

    /// Reject the Redis commands that would flush database 0
    ///
    /// Database 0 contains the keys of the REST API, and most frameworks clear their cache with
    /// `FLUSHDB`. By default, the Redis port rejects such a flush unless only Redis clients have written
    /// to that database. With `true`, it is always rejected, also over HTTP, and with `false`, it never
    /// is. Use the same value on all nodes.
    #[arg(long, env = "KVSTORE_REDIS_PROTECT_DB0", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new(), help_heading = ACCESS)]
    pub(crate) redis_protect_db0: Option<bool>,

    /// Turn off `POST /kv-store/v1/calls/`, which carries several requests in one
    ///
    /// Set this if a proxy restricts paths or methods, because its rules cannot see the requests
    /// inside. The clients then send those requests separately.
    #[arg(long, env = "KVSTORE_DISABLE_CALLS", value_parser = clap::builder::BoolishValueParser::new(), help_heading = ACCESS)]
    pub(crate) disable_calls: bool,

    /// Comma-separated host names or patterns to accept in the Host header
    ///
    /// Loopback and the listen address are always accepted. A server without a token responds to
    /// any other host with status 421. Patterns use the syntax of `--cors-origins`, but a pattern
    /// without a port matches any port.
    #[arg(long, env = "KVSTORE_ALLOWED_HOSTS", value_name = "NAMES", value_delimiter = ',', help_heading = ACCESS)]
    pub(crate) allowed_hosts: Vec<String>,

    /// Comma-separated origins whose web pages may call the API (CORS)
    ///
    /// A server without a token rejects writes from other origins with status 403. Each item in the
    /// list is a pattern. A path in a pattern is ignored, and so is a default port such as `:443`
    /// for `https`. A pattern without a scheme, such as `localhost:5173`, matches `http` and
    /// `https`. `https://*.example.com` matches exactly one DNS label, `http://localhost:*` matches
    /// any port, and `*` matches any origin. The server ignores a pattern that cannot match
    /// anything, and logs a warning.
    #[arg(long, env = "KVSTORE_CORS_ORIGINS", value_name = "ORIGINS", value_delimiter = ',', help_heading = ACCESS)]
    pub(crate) cors_origins: Vec<String>,

    /// URL at which others reach this node, including the base path [default:
    /// `http://LISTEN/kv-store/v1`]
    ///
    /// The health response reports this URL. With TLS, the default uses `https://`.
    #[arg(long, env = "KVSTORE_NODE_URL", value_name = "URL", help_heading = NETWORK)]
    pub(crate) node_url: Option<String>,

    /// Log level: error, warn, info, debug, trace or off
    ///
    /// You can also specify comma-separated `target=level` pairs. Unlisted targets then log at
    /// warn.
    #[arg(long, env = "KVSTORE_LOG", value_name = "LEVEL", default_value = "info", help_heading = GENERAL)]
    pub(crate) log: String,
}
