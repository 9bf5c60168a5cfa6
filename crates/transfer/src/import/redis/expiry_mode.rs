//! Reads the expiry times of keys and hash fields from a running Redis server, either as absolute
//! times or as remaining TTLs.

use kvstore_storage::{Clock, SystemClock};
use redis::cmd;

use super::connection::RedisConnection;
use crate::limits::REDIS_CLOCK_DIFFERENCE_MS_MAX;

/// The reply for a key or field without a TTL. The reply for a missing one is lower.
const NO_EXPIRY: i64 = -1;

#[derive(Clone, Copy)]
pub(super) enum ExpiryMode {
    AbsoluteTimes,
    RemainingTtls,
}

/// What Redis reports about the expiry of a key or field.
pub(super) enum ExpiryReply {
    /// The expiry time in Unix milliseconds.
    At(i64),
    Never,
    /// The key or field no longer exists.
    Missing,
}

impl ExpiryMode {
    /// Prefers absolute times. They require PEXPIRETIME, which was added in Redis 7, and a Redis
    /// clock that agrees with the local one.
    pub(super) fn detect(connection: &mut RedisConnection) -> anyhow::Result<Self> {
        let has_command = connection.has_command("PEXPIRETIME")?;

        let time = connection.run::<(i64, i64)>(&cmd("TIME"))?;
        let now = SystemClock::default().now().as_micros() / 1_000;
        let clocks_agree = time.is_ok_and(|(seconds, micros)| {
            let millis = seconds.saturating_mul(1_000).saturating_add(micros / 1_000);
            millis.abs_diff(now) <= REDIS_CLOCK_DIFFERENCE_MS_MAX
        });

        Ok(if has_command && clocks_agree { Self::AbsoluteTimes } else { Self::RemainingTtls })
    }

    pub(super) const fn key_command(self) -> &'static str {
        match self {
            Self::AbsoluteTimes => "PEXPIRETIME",
            Self::RemainingTtls => "PTTL",
        }
    }

    pub(super) const fn field_command(self) -> &'static str {
        match self {
            Self::AbsoluteTimes => "HPEXPIRETIME",
            Self::RemainingTtls => "HPTTL",
        }
    }

    /// Interprets a number that one of these commands has returned.
    pub(super) const fn interpret(self, millis: i64, now_millis: i64) -> ExpiryReply {
        if millis == NO_EXPIRY {
            return ExpiryReply::Never;
        }
        if millis < NO_EXPIRY {
            return ExpiryReply::Missing;
        }

        match self {
            Self::AbsoluteTimes => ExpiryReply::At(millis),
            Self::RemainingTtls => ExpiryReply::At(now_millis.saturating_add(millis)),
        }
    }
}
