//! Passes the string commands that overwrite keys unconditionally to a [`PutSink`], so that a
//! connection can write them without a transaction. The command table refers to these functions.

use bytes::Bytes;

use super::set_options::{ExpiryOption, SetOptions};
use crate::{
    commands::options::expire_time::{TimeUnit, future_ttl},
    handler::{arguments::pairs, properties::PutSink},
};

/// Passes a `SET` to `put` as a plain write. Returns `None` if the command is invalid, depends on
/// the previous value or deletes the key.
pub(crate) fn set_puts(arguments: &[Bytes], now_ms: i64, put: &mut PutSink<'_>) -> Option<()> {
    let [name, value, options @ ..] = arguments else { return None };
    if options.is_empty() {
        return put(name, value, None);
    }

    match SetOptions::parse("set", options).ok()? {
        SetOptions {
            condition: None,
            returns_previous: false,
            expiry: ExpiryOption::At(unit, time),
        } => put(name, value, Some(future_ttl(unit, time, now_ms)?)),
        _ => None,
    }
}

/// Like [`set_puts`], for `SETEX` and `PSETEX`.
pub(crate) fn expiring_put(
    unit: TimeUnit,
    arguments: &[Bytes],
    now_ms: i64,
    put: &mut PutSink<'_>,
) -> Option<()> {
    let [name, time, value] = arguments else { return None };
    put(name, value, Some(future_ttl(unit, time, now_ms)?))
}

/// Like [`set_puts`], for `MSET`.
pub(crate) fn mset_puts(arguments: &[Bytes], _: i64, put: &mut PutSink<'_>) -> Option<()> {
    pairs("mset", arguments).ok()?.iter().try_for_each(|[name, value]| put(name, value, None))
}
