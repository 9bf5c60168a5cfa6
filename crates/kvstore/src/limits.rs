//! Limits for the server settings, certificates, peer health checks and client commands.

use std::time::Duration;

/// The minimum memory budget, in MiB.
pub(crate) const MEMORY_MB_MIN: u64 = 64;
/// The maximum number of connections per MiB of the memory budget, regardless of
/// `--max-connections`. Each connection uses up to 25 KiB, even when idle.
pub(crate) const CONNECTIONS_PER_MB_MAX: usize = 16;

/// The default for `--retry-for`, which is how long an import or export waits for an unavailable
/// server.
pub(crate) const TRANSFER_RETRY_SECONDS_DEFAULT: u64 = 120;

/// How many days before a certificate expires the server starts to warn.
pub(crate) const CERTIFICATE_WARNING_DAYS: u64 = 14;
/// The warning period is at most a certificate's lifetime divided by this number. For example, the
/// warnings for a 10-day certificate start 2 days before it expires. Certificates are normally
/// renewed earlier, when a third of the lifetime remains.
pub(crate) const CERTIFICATE_WARNING_LIFE_DIVISOR: u64 = 5;
/// How often the certificate and token files are checked for changes.
pub(crate) const RELOAD_POLL_MS: u64 = 2_000;

/// The maximum number of other nodes that the health endpoint reports on.
pub(crate) const OTHER_NODES_MAX: usize = 64;
/// The interval between readiness checks of another node.
pub(crate) const OTHER_NODE_PROBE_INTERVAL_MS: u64 = 2_000;
/// The timeout for a readiness check of another node.
pub(crate) const OTHER_NODE_PROBE_TIMEOUT_MS: u64 = 1_000;

/// How long `kvstore cluster add` waits for a responding node whose lag does not shrink. The lag does
/// not shrink while the node receives a snapshot.
pub(crate) const NEW_NODE_SAME_LAG_MAX: Duration = Duration::from_hours(1);

/// The maximum number of kept keys that `kvstore undo` names in its text output. A kept key is one
/// that was not copied because it already exists on the server.
pub(crate) const UNDO_KEPT_KEYS_SHOWN_MAX: usize = 20;
