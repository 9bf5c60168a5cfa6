//! Limits of the server's settings, of transfers, and of asking other nodes.

/// The smallest memory budget that is accepted, in MiB.
pub(crate) const MEMORY_MB_MIN: u64 = 64;
/// Connections for each MiB of the memory budget, whatever the setting says: a connection takes up to 25 KiB, idle or not.
pub(crate) const CONNECTIONS_PER_MB_MAX: usize = 16;

/// How long a transfer waits for a server that went away, unless `--retry-for` says otherwise.
pub(crate) const TRANSFER_RETRY_SECONDS_DEFAULT: u64 = 120;

/// From so many days before its end on, a certificate is warned about.
pub(crate) const CERTIFICATE_WARNING_DAYS: u64 = 14;
/// A certificate that lives shortly is warned about in this last part of its life: renewals come when a third is left.
pub(crate) const CERTIFICATE_WARNING_LIFE_DIVISOR: u64 = 5;
/// How often the files of the certificate and of the token are compared with what was read.
pub(crate) const RELOAD_POLL_MS: u64 = 2_000;

/// Other nodes that health tells of.
pub(crate) const OTHER_NODES_MAX: usize = 64;
/// How often another node is asked whether it can serve.
pub(crate) const OTHER_NODE_PROBE_INTERVAL_MS: u64 = 2_000;
/// How long its answer is waited for.
pub(crate) const OTHER_NODE_PROBE_TIMEOUT_MS: u64 = 1_000;
