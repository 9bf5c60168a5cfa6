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
/// The largest body of a bulk write that may be part of a list of calls.
pub(crate) const CLIENT_CALL_BYTES_MAX: usize = 32 << 10;
/// The maximum number of calls in a list, which is as many as the server accepts.
pub(crate) const CLIENT_LIST_CALLS_MAX: usize = 128;
/// The maximum size of the calls in a list. This is below the 1 MiB that nginx accepts by default.
pub(crate) const CLIENT_LIST_BYTES_MAX: usize = 512 << 10;
/// The maximum number of lists in flight. With several, the client prepares one list while the
/// server commits another.
pub(crate) const CLIENT_LISTS_MAX: usize = 8;
/// The maximum number of small bulk writes in flight if each needs its own connection.
pub(crate) const CLIENT_SEPARATE_WRITES_MAX: usize = 32;
/// The maximum number of small bulk writes in progress if they share lists.
pub(crate) const CLIENT_WRITE_WINDOW_MAX: usize = CLIENT_LISTS_MAX * CLIENT_LIST_CALLS_MAX;
