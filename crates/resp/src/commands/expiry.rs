//! `EXPIRE` and related commands, `TTL`, `PERSIST`, and the expiration options of `SET` and
//! `GETEX`. The commands for field TTLs share the units of time.

use bytes::Bytes;
use kvstore_service::{FieldDeadline, KeyExpiry};
use kvstore_types::{Edit, Expiry, Key, Projection, Timestamp, Ttl};

use crate::{
    error::{CommandError, display_bytes},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

/// The unit of a time argument, and whether the time is absolute or relative.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeUnit {
    millis: i64,
    is_absolute: bool,
}

pub(super) const EX: TimeUnit = TimeUnit { millis: 1_000, is_absolute: false };
pub(super) const PX: TimeUnit = TimeUnit { millis: 1, is_absolute: false };
pub(super) const EXAT: TimeUnit = TimeUnit { millis: 1_000, is_absolute: true };
pub(super) const PXAT: TimeUnit = TimeUnit { millis: 1, is_absolute: true };

impl TimeUnit {
    /// Parses the time at which a hash's field expires.
    pub(super) fn parse_field_deadline(
        self,
        context: &CommandContext<'_>,
        command: &str,
        argument: &[u8],
    ) -> Result<FieldDeadline, CommandError> {
        let number = parse_integer(argument)?;
        if number < 0 {
            return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
        }

        let expiration = Expiration::new(command, self, number, context.now_ms())?;
        expiration.check_clock(context)?;
        FieldDeadline::from_millis(expiration.at_ms.unsigned_abs())
            .ok_or_else(|| invalid_expire_time(command))
    }

    /// Expresses a field's deadline in this unit. Redis rounds it up, unlike the TTL of a key.
    pub(super) const fn express(self, deadline: FieldDeadline, now_ms: i64) -> u64 {
        let origin_ms = if self.is_absolute { 0 } else { now_ms.unsigned_abs() };
        deadline.as_millis().saturating_sub(origin_ms).div_ceil(self.millis.unsigned_abs())
    }
}

/// An expiration time parsed from a command argument.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expiration {
    /// Milliseconds since the Unix epoch.
    at_ms: i64,
    is_absolute: bool,
    /// `None` if the time is not in the future.
    ttl: Option<Ttl>,
}

impl Expiration {
    fn new(command: &str, unit: TimeUnit, number: i64, now_ms: i64) -> Result<Self, CommandError> {
        let origin_ms = if unit.is_absolute { 0 } else { now_ms };
        let at_ms = number
            .checked_mul(unit.millis)
            .and_then(|millis| millis.checked_add(origin_ms))
            .ok_or_else(|| invalid_expire_time(command))?;

        // A relative TTL starts at the commit, according to the clock of the node that orders the
        // writes. A duration that is too long for that form is stored as a point in time.
        let ttl = if !unit.is_absolute
            && let Ok(duration) = Ttl::from_millis(at_ms.abs_diff(now_ms))
        {
            duration
        } else {
            ttl_until(at_ms)
        };

        Ok(Self { at_ms, is_absolute: unit.is_absolute, ttl: (at_ms > now_ms).then_some(ttl) })
    }

    /// Parses a time argument of `SET` or `GETEX`, which must be positive.
    pub(super) fn parse_positive(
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
    pub(super) fn ttl(self, context: &CommandContext<'_>) -> Result<Option<Ttl>, CommandError> {
        self.check_clock(context)?;
        Ok(self.ttl)
    }

    /// Fails if the time has passed only because the store clock, which decides expiry, is ahead of
    /// the system clock. The command would otherwise delete data that its client meant to keep.
    fn check_clock(self, context: &CommandContext<'_>) -> Result<(), CommandError> {
        if self.ttl.is_none() && self.is_absolute {
            let checked = context.node.service.check_ttl(Some(ttl_until(self.at_ms)), None);
            checked.map_err(|error| format!("ERR {error}"))?;
        }
        Ok(())
    }

    /// Sets the key's expiration, or deletes the key if the time has passed.
    pub(super) fn apply(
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

/// Returns the TTL for a time argument, unless it is invalid or not in the future.
pub(super) fn future_ttl(unit: TimeUnit, time: &[u8], now_ms: i64) -> Option<Ttl> {
    // The command's name only appears in the error, which is discarded.
    Expiration::parse_positive("", unit, time, now_ms).ok()?.ttl
}

/// Returns an `EXPIRE` as a patch that the store can apply, unless it has options or deletes the
/// key.
pub(super) fn patch(unit: TimeUnit, arguments: &[Bytes], now_ms: i64) -> Option<(Edit, Expiry)> {
    let [_, time] = arguments else { return None };
    Some((Edit::Keep, Expiry::Set(Some(future_ttl(unit, time, now_ms)?))))
}

fn invalid_expire_time(command: &str) -> CommandError {
    format!("ERR invalid expire time in '{command}' command").into()
}

fn ttl_until(at_ms: i64) -> Ttl {
    Ttl::until(Timestamp::from_micros(at_ms.saturating_mul(1_000)))
}

fn expires_ms(context: &CommandContext<'_>, ttl: Ttl) -> i64 {
    ttl.expires_at(context.view.now()).as_micros() / 1_000
}

/// The options of `EXPIRE`, named as in Redis.
#[derive(Default)]
struct ExpireConditions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl ExpireConditions {
    fn parse(options: &[Bytes]) -> Result<Self, CommandError> {
        let mut conditions = Self::default();
        for option in options {
            match keyword(option).as_str() {
                "nx" => conditions.nx = true,
                "xx" => conditions.xx = true,
                "gt" => conditions.gt = true,
                "lt" => conditions.lt = true,
                _ => return Err(format!("ERR Unsupported option {}", display_bytes(option)).into()),
            }
        }

        if conditions.nx && (conditions.xx || conditions.gt || conditions.lt) {
            return Err(CommandError::text(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if conditions.gt && conditions.lt {
            return Err(CommandError::text(
                "ERR GT and LT options at the same time are not compatible",
            ));
        }

        Ok(conditions)
    }

    /// Returns whether `new_ms` may replace the expiration time of an existing key. `current_ms` is
    /// `None` if the key never expires, which counts as later than any time.
    fn allow(&self, current_ms: Option<i64>, new_ms: i64) -> bool {
        let Some(current_ms) = current_ms else { return !self.xx && !self.gt };

        if self.nx {
            false
        } else if self.gt {
            new_ms > current_ms
        } else if self.lt {
            new_ms < current_ms
        } else {
            true
        }
    }
}

pub(super) fn expire(
    context: &mut CommandContext<'_>,
    command: &str,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, time], options) = split(arguments)?;
    let conditions = ExpireConditions::parse(options)?;
    let expiration = Expiration::new(command, unit, parse_integer(time)?, context.now_ms())?;

    let key = context.key(name)?;
    let current = context.view.expiry_before_write(&key)?;
    if current == KeyExpiry::NoKey {
        return Ok(false.into());
    }

    let current_ms = current.ttl().map(|ttl| expires_ms(context, ttl));
    let applies = conditions.allow(current_ms, expiration.at_ms);
    if applies {
        expiration.apply(context, &key)?;
    }
    Ok(applies.into())
}

pub(super) fn ttl(
    context: &mut CommandContext<'_>,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let Some(content) = context.view.get(&context.key(name)?, Projection::Header)? else {
        return Ok(Reply::Integer(-2));
    };
    let Some(ttl) = content.ttl else { return Ok(Reply::Integer(-1)) };

    // Clamp to zero, because a node can only estimate PostgreSQL's clock, and a negative reply
    // means that the key is missing or never expires.
    let origin_ms = if unit.is_absolute { 0 } else { context.now_ms() };
    let millis = (expires_ms(context, ttl) - origin_ms).max(0);
    let rounded_to_nearest = (millis + unit.millis / 2) / unit.millis;
    Ok(Reply::Integer(rounded_to_nearest))
}

pub(super) fn persist(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let key = context.key(name)?;

    let expires = context.view.expiry_before_write(&key)?.ttl().is_some();
    if expires {
        context.view.set_ttl(&key, None)?;
    }
    Ok(expires.into())
}
