//! The reasons for which a running server closes a client's connection. `docs/reference/limits.md`
//! lists them.

use std::{net::SocketAddr, num::NonZeroU32, sync::LazyLock};

use governor::{DefaultKeyedRateLimiter, Quota, RateLimiter};
use metrics::{counter, describe_counter};

/// For each reason, at most this many connections are logged in a minute. All of them are counted.
const LOGGED_PER_MINUTE_MAX: NonZeroU32 = NonZeroU32::new(60).expect("it is not zero");

static LOG_LIMITS: LazyLock<DefaultKeyedRateLimiter<&str>> =
    LazyLock::new(|| RateLimiter::keyed(Quota::per_minute(LOGGED_PER_MINUTE_MAX)));

macro_rules! drop_reasons {
    ($($name:ident $label:literal $cause:literal)+) => {
        /// Why the server has closed a connection.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum DropReason {
            $(#[doc = $cause] $name),+
        }

        impl DropReason {
            const ALL: &[Self] = &[$(Self::$name),+];

            const fn label(self) -> &'static str {
                match self { $(Self::$name => $label),+ }
            }

            const fn cause(self) -> &'static str {
                match self { $(Self::$name => $cause),+ }
            }
        }
    };
}

drop_reasons! {
    IdleTimeout       "idle_timeout"       "it was idle"
    ReceiveTimeout    "receive_timeout"    "the rest of its request did not arrive in time"
    SendTimeout       "send_timeout"       "it read its responses too slowly, or not at all"
    ConnectionLimit   "connection_limit"   "a new connection needed its slot; raise --max-connections"
    MemoryFull        "memory_full"        "there was no memory for its buffers; raise --memory-mb"
    ProtocolError     "protocol_error"     "its request was malformed or too large"
    SubscriberBacklog "subscriber_backlog" "it had too many unread messages"
    SlowPattern       "slow_pattern"       "its pattern took too long to match a channel name"
    MissedMessage     "missed_message"     "this node could not read all of its messages"
    LateInvalidation  "late_invalidation"  "it could not be told in time that its cache is stale"
    MonitorBacklog    "monitor_backlog"    "it had too many unread lines of MONITOR"
    TokenRevoked      "token_revoked"      "its token is no longer valid"
    Unavailable       "unavailable"        "this node cannot serve it at the moment"
    Killed            "killed"             "CLIENT KILL selected it"
}

impl DropReason {
    pub(crate) fn register_metrics() {
        describe_counter!(
            "kvstore_connections_dropped_total",
            "Client connections that the server closed. The limits reference explains each reason."
        );
        // Counting zero makes each time series appear before its first event.
        for reason in Self::ALL {
            reason.count(0);
        }
    }

    pub(crate) fn report(self, client: Option<SocketAddr>) {
        self.count(1);

        let reason = self.label();
        let client = client.map(tracing::field::display);
        // Idle timeouts are routine, so they do not count toward the rate limit.
        let is_quiet = self == Self::IdleTimeout || LOG_LIMITS.check_key(&reason).is_err();
        if is_quiet {
            tracing::debug!(reason, client, "disconnected a client because {}", self.cause());
        } else if self == Self::Killed {
            tracing::info!(reason, client, "disconnected a client because {}", self.cause());
        } else {
            tracing::warn!(reason, client, "disconnected a client because {}", self.cause());
        }
    }

    fn count(self, connections: u64) {
        counter!("kvstore_connections_dropped_total", "reason" => self.label())
            .increment(connections);
    }
}
