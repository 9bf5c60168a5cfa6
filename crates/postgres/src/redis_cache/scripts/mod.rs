//! The Lua scripts that Redis executes atomically.
//!
//! The scripts keep a slow reader from caching a value that a write has replaced:
//!
//! - After a cache miss, a reader calls `token`, reads the database, and calls `fill`. The fill
//!   succeeds only if the reader's token still exists and the key has no marker.
//! - A writer calls `mark`, writes to the database, and calls `unmark`. Both scripts delete the
//!   cached entry and the token, and no token is issued while the key has a marker.
//!
//! `INSTANCE_KEY` holds an identifier that changes when Redis restarts or is flushed. `mark`,
//! `token` and `fill` fail if it differs from their `instance`, because markers may have been lost.

use std::sync::LazyLock;

use redis::{Cmd, Script};

pub(super) const INSTANCE_KEY: &str = "kvi";

pub(super) static ATTACH: LazyLock<Script> =
    LazyLock::new(|| Script::new(include_str!("attach.lua")));
static MARK: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("mark.lua")));
static UNMARK: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("unmark.lua")));
static TOKEN: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("token.lua")));
static FILL: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("fill.lua")));

/// Returns all scripts except the one that runs only once per connection.
pub(super) fn preloaded() -> [&'static Script; 4] {
    [&MARK, &UNMARK, &TOKEN, &FILL]
}

/// Returns the Redis keys for the cached entry, the fill token and the invalidation markers of
/// `key`. A script call must list every key that it uses, because Redis checks ACL permissions
/// against that list.
pub(super) fn redis_keys(key: &[u8]) -> [Vec<u8>; 3] {
    [&b"kv:"[..], b"kvt:", b"kvm:"].map(|prefix| [prefix, key].concat())
}

/// Starts a call of a script that was loaded when the connection was opened. The caller appends the
/// arguments. If Redis has lost the script, the call fails and the connection is discarded, and the
/// next connection loads the script again.
fn call(script: &Script, keys: &[Vec<u8>]) -> Cmd {
    let mut command = redis::cmd("EVALSHA");
    command.arg(script.get_hash()).arg(keys.len()).arg(keys);
    command
}

/// Sets a write's marker on `keys` for `ttl` milliseconds, unless the time in Redis is past
/// `deadline`.
pub(super) fn mark<'a>(
    instance: &str,
    keys: impl Iterator<Item = &'a [u8]>,
    mark: &str,
    ttl: u64,
    deadline: u64,
) -> Cmd {
    let keys: Vec<_> =
        std::iter::once(INSTANCE_KEY.into()).chain(keys.flat_map(redis_keys)).collect();
    let mut call = call(&MARK, &keys);
    call.arg(instance).arg(mark).arg(ttl).arg(deadline);
    call
}

/// Removes each marker from its key.
pub(super) fn unmark<'a>(marks: impl Iterator<Item = (&'a [u8], &'a str)>) -> Cmd {
    let (keys, marks): (Vec<_>, Vec<_>) = marks.map(|(key, mark)| (redis_keys(key), mark)).unzip();
    let mut call = call(&UNMARK, &keys.concat());
    call.arg(marks);
    call
}

/// Requests a token that permits filling `key` within `ttl` milliseconds.
pub(super) fn token(instance: &str, key: &[u8], token: &str, ttl: u64) -> Cmd {
    let [_, token_key, markers_key] = redis_keys(key);
    let mut call = call(&TOKEN, &[INSTANCE_KEY.into(), token_key, markers_key]);
    call.arg(instance).arg(token).arg(ttl);
    call
}

/// Caches a payload for `ttl` milliseconds, provided that the token from its cache miss is still
/// valid.
pub(super) fn fill(instance: &str, key: &[u8], token: &str, ttl: u64, payload: &[u8]) -> Cmd {
    let [value, token_key, markers_key] = redis_keys(key);
    let mut call = call(&FILL, &[INSTANCE_KEY.into(), value, token_key, markers_key]);
    call.arg(instance).arg(token).arg(ttl).arg(payload);
    call
}

/// The status code returned by a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptReply {
    /// The script succeeded.
    Done,
    /// The operation was rejected because a marker exists, the token is gone, or the deadline has
    /// passed.
    Rejected,
    /// The data has been flushed or replaced since the connection was opened.
    OtherInstance,
}

impl ScriptReply {
    pub(super) const fn from_number(number: i64) -> Self {
        match number {
            1 => Self::Done,
            0 => Self::Rejected,
            _ => Self::OtherInstance,
        }
    }
}
