//! Converts the time arguments of commands, such as `EX 10` or `PXAT 1700000000000`, to the TTLs of
//! keys and the deadlines of hash fields.

use kvstore_structures::FieldDeadline;
use kvstore_types::{Key, Timestamp, Ttl};

use crate::{
    error::CommandError,
    handler::{arguments::parse_integer, command::CommandContext},
};

/// The unit of a time argument, and whether the time is absolute or relative.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimeUnit {
    pub(crate) millis: i64,
    pub(crate) is_absolute: bool,
}

pub(crate) const EX: TimeUnit = TimeUnit { millis: 1_000, is_absolute: false };
pub(crate) const PX: TimeUnit = TimeUnit { millis: 1, is_absolute: false };
pub(crate) const EXAT: TimeUnit = TimeUnit { millis: 1_000, is_absolute: true };
pub(crate) const PXAT: TimeUnit = TimeUnit { millis: 1, is_absolute: true };

/// An expiration time parsed from a command argument.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpireTime {
    /// Milliseconds since the Unix epoch.
    pub(crate) at_ms: i64,
    is_absolute: bool,
    /// `None` if the time is not in the future.
    ttl: Option<Ttl>,
}

impl ExpireTime {
    pub(crate) fn new(
        command: &str,
        unit: TimeUnit,
        number: i64,
        now_ms: i64,
    ) -> Result<Self, CommandError> {
        let origin_ms = if unit.is_absolute { 0 } else { now_ms };
        let at_ms = number
            .checked_mul(unit.millis)
            .and_then(|millis| millis.checked_add(origin_ms))
            .ok_or_else(|| invalid_expire_time(command))?;

        let is_absolute = unit.is_absolute;
        if at_ms <= now_ms {
            return Ok(Self { at_ms, is_absolute, ttl: None });
        }

        // A relative TTL starts at the commit, according to the clock of the node that orders the
        // writes. A duration that is too long for that form is stored as a point in time.
        let ttl = if is_absolute {
            ttl_until(at_ms)
        } else {
            Ttl::from_millis(at_ms.abs_diff(now_ms)).unwrap_or_else(|_| ttl_until(at_ms))
        };
        Ok(Self { at_ms, is_absolute, ttl: Some(ttl) })
    }

    /// Parses a time argument of `SET` or `GETEX`, which must be positive.
    pub(crate) fn parse_positive(
        command: &str,
        unit: TimeUnit,
        argument: &[u8],
        now_ms: i64,
    ) -> Result<Self, CommandError> {
        match parse_integer(argument)? {
            ..=0 => Err(invalid_expire_time(command)),
            number => Self::new(command, unit, number, now_ms),
        }
    }

    /// Returns the TTL, or `None` if the time has passed and the key must be deleted.
    pub(crate) fn ttl(self, context: &CommandContext<'_>) -> Result<Option<Ttl>, CommandError> {
        self.check_clock(context)?;
        Ok(self.ttl)
    }

    /// Fails if the time has passed only because the store clock, which decides expiry, is ahead of
    /// the system clock. The command would otherwise delete data that its client meant to keep.
    fn check_clock(self, context: &CommandContext<'_>) -> Result<(), CommandError> {
        if self.ttl.is_none() && self.is_absolute {
            let batch_item = None;
            let checked = context.node.service.check_ttl(Some(ttl_until(self.at_ms)), batch_item);
            checked.map_err(|error| format!("ERR {error}"))?;
        }
        Ok(())
    }

    /// Sets the key's expiration, or deletes the key if the time has passed.
    pub(crate) fn apply(
        self,
        context: &mut CommandContext<'_>,
        key: &Key,
    ) -> Result<(), CommandError> {
        match self.ttl(context)? {
            ttl @ Some(_) => Ok(context.view.set_ttl(key, ttl)?),
            None => Ok(context.view.delete(key)?),
        }
    }
}

impl TimeUnit {
    /// Parses the time at which a hash's field expires.
    pub(crate) fn parse_field_deadline(
        self,
        context: &CommandContext<'_>,
        command: &str,
        argument: &[u8],
    ) -> Result<FieldDeadline, CommandError> {
        let number = parse_integer(argument)?;
        if number < 0 {
            return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
        }

        let expire_time = ExpireTime::new(command, self, number, context.now_ms())?;
        expire_time.check_clock(context)?;
        FieldDeadline::from_millis(expire_time.at_ms.unsigned_abs())
            .ok_or_else(|| invalid_expire_time(command))
    }

    /// Expresses a field's deadline in this unit. Redis rounds it up, unlike the TTL of a key.
    pub(crate) const fn express(self, deadline: FieldDeadline, now_ms: i64) -> u64 {
        let origin_ms = if self.is_absolute { 0 } else { now_ms.unsigned_abs() };
        deadline.as_millis().saturating_sub(origin_ms).div_ceil(self.millis.unsigned_abs())
    }
}

/// Returns the TTL for a time argument, unless it is invalid or not in the future.
pub(crate) fn future_ttl(unit: TimeUnit, time: &[u8], now_ms: i64) -> Option<Ttl> {
    // The command's name only appears in the error, which is discarded.
    ExpireTime::parse_positive("", unit, time, now_ms).ok()?.ttl
}

fn invalid_expire_time(command: &str) -> CommandError {
    format!("ERR invalid expire time in '{command}' command").into()
}

fn ttl_until(at_ms: i64) -> Ttl {
    Ttl::until(Timestamp::from_micros(at_ms.saturating_mul(1_000)))
}
