//! Limits of the client.

/// An answer to a probe: a problem document at most, where another server answers.
pub(crate) const CLIENT_PROBE_BYTES_MAX: usize = 4 << 10;
/// Repeats of a request to a server that has never answered, and of a write with an idempotency key whatever time is left.
pub(crate) const CLIENT_BRIEF_RETRIES_MAX: u32 = 4;
/// The first pause between two attempts, of which the second half is random.
pub(crate) const CLIENT_RETRY_WAIT_MS_MIN: u64 = 100;
/// The longest such pause, beside what `Retry-After` asks for.
pub(crate) const CLIENT_RETRY_WAIT_MS_MAX: u64 = 2_000;
/// The longest `Retry-After` that is believed.
pub(crate) const CLIENT_RETRY_AFTER_SECONDS_MAX: u64 = 86_400;
/// How long the client waits for a connection.
pub(crate) const CLIENT_CONNECT_MS_MAX: u64 = 5_000;
/// How long the client keeps an idle connection: less than the server does, so that a request seldom meets a closed one.
pub(crate) const CLIENT_IDLE_MS_MAX: u64 = 15_000;
/// How long a call waits for changes. Less than time-outs on the way mostly are.
pub(crate) const CLIENT_CHANGES_WAIT_SECONDS_MAX: u64 = 20;
