//! `EXPIRE`, `TTL`, `PERSIST` and their variants.

use bytes::Bytes;
use kvstore_service::ReadRequirement;
use kvstore_structures::KeyExpiry;
use kvstore_types::{Edit, Expiry, Projection, Ttl};

use crate::{
    commands::options::expire_time::{ExpireTime, TimeUnit, future_ttl},
    error::{CommandError, display_bytes},
    handler::{
        arguments::{keyword, parse_integer, split},
        command::{CommandContext, CommandResult},
    },
    protocol::reply::Reply,
};

pub(crate) fn expire(
    context: &mut CommandContext<'_>,
    command: &str,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name, time], options) = split(arguments)?;
    let conditions = ExpireConditions::parse(options)?;
    let expire_time = ExpireTime::new(command, unit, parse_integer(time)?, context.now_ms())?;

    let key = context.key(name)?;
    let current = context.view.expiry_before_write(&key)?;
    if current == KeyExpiry::NoKey {
        return Ok(false.into());
    }

    let current_ms = current.ttl().map(|ttl| expires_ms(context, ttl));
    let applies = conditions.allow(current_ms, expire_time.at_ms);
    if applies {
        expire_time.apply(context, &key)?;
    }
    Ok(applies.into())
}

/// Returns how much of an entry to read before an `EXPIRE`. One with a condition may change nothing,
/// so it reads the value only once it has to rewrite it.
pub(crate) const fn expire_needs(arguments: &[Bytes]) -> ReadRequirement {
    match arguments {
        [_key, _time] => ReadRequirement::Bytes,
        _ => ReadRequirement::Header,
    }
}

pub(crate) fn ttl(
    context: &mut CommandContext<'_>,
    unit: TimeUnit,
    arguments: &[Bytes],
) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let Some(content) = context.view.get_live(&context.key(name)?, Projection::Header)? else {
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

pub(crate) fn persist(context: &mut CommandContext<'_>, arguments: &[Bytes]) -> CommandResult {
    let ([name], _) = split(arguments)?;
    let key = context.key(name)?;

    let expires = context.view.expiry_before_write(&key)?.ttl().is_some();
    if expires {
        context.view.set_ttl(&key, None)?;
    }
    Ok(expires.into())
}

/// Returns an `EXPIRE` as a patch that the store can apply, unless it has options or deletes the
/// key.
pub(crate) fn patch(unit: TimeUnit, arguments: &[Bytes], now_ms: i64) -> Option<(Edit, Expiry)> {
    let [_, time] = arguments else { return None };
    Some((Edit::Keep, Expiry::Set(Some(future_ttl(unit, time, now_ms)?))))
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
