//! Limits of the client.

/// The maximum size of a probe response. A valid response is one word, but the limit leaves room
/// for a problem document in case something other than kvstore responds.
pub(crate) const CLIENT_PROBE_BYTES_MAX: usize = 4 << 10;
/// The maximum number of retries against a server that has never responded. A write with an
/// idempotency key is also retried up to this many times after the client's timeout has elapsed.
pub(crate) const CLIENT_BRIEF_RETRIES_MAX: u32 = 4;
/// The initial delay between attempts. Because of jitter, each actual delay is between half and all
/// of its nominal value.
pub(crate) const CLIENT_RETRY_WAIT_MS_MIN: u64 = 100;
/// The maximum delay between attempts, not counting `Retry-After`.
pub(crate) const CLIENT_RETRY_WAIT_MS_MAX: u64 = 2_000;
/// The longest `Retry-After` that the client honors.
pub(crate) const CLIENT_RETRY_AFTER_SECONDS_MAX: u64 = 86_400;
/// How long the client waits for a connection.
pub(crate) const CLIENT_CONNECT_MS_MAX: u64 = 5_000;
/// How long the client keeps an idle connection. This is shorter than the server's idle timeout, so
/// a request rarely uses a closed connection.
pub(crate) const CLIENT_IDLE_MS_MAX: u64 = 15_000;
/// The longest long-poll wait for changes. This is shorter than the timeouts of most proxies.
pub(crate) const CLIENT_CHANGES_WAIT_SECONDS_MAX: u64 = 20;
