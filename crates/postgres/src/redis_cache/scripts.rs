//! The scripts that run inside Redis, each as one step that nothing comes between.

use std::sync::LazyLock;

use redis::{Cmd, Script};

pub(super) const INSTANCE_KEY: &str = "kvi";

pub(super) static ATTACH: LazyLock<Script> =
    LazyLock::new(|| Script::new(include_str!("scripts/attach.lua")));
static MARK: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/mark.lua")));
static UNMARK: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/unmark.lua")));
static TOKEN: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/token.lua")));
static FILL: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/fill.lua")));

/// All but the one that is run once per connection.
pub(super) fn preloaded() -> [&'static Script; 4] {
    [&MARK, &UNMARK, &TOKEN, &FILL]
}

/// What lies in Redis under a key: what is cached, the token of a fill under way, and the marks of writes. Redis wants the names of all
/// that a script uses: it checks a user's rights by them.
pub(super) fn redis_keys(key: &[u8]) -> [Vec<u8>; 3] {
    [&b"kv:"[..], b"kvt:", b"kvm:"].map(|prefix| [prefix, key].concat())
}

/// A call of a script that the connection's start has loaded; its arguments follow. Where the script is gone, the answer is an error, the
/// connection is given up, and the next one loads it again.
fn call(script: &Script, keys: &[Vec<u8>]) -> Cmd {
    let mut command = redis::cmd("EVALSHA");
    command.arg(script.get_hash()).arg(keys.len()).arg(keys);
    command
}

/// Sets a write's mark on keys, for so many milliseconds, unless Redis's time is after `deadline`.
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

/// Removes marks, each from its key.
pub(super) fn unmark<'a>(marks: impl Iterator<Item = (&'a [u8], &'a str)>) -> Cmd {
    let (keys, marks): (Vec<_>, Vec<_>) = marks.map(|(key, mark)| (redis_keys(key), mark)).unzip();
    let mut call = call(&UNMARK, &keys.concat());
    call.arg(marks);
    call
}

/// Asks for the right to fill a key, for so many milliseconds.
pub(super) fn token(instance: &str, key: &[u8], token: &str, ttl: u64) -> Cmd {
    let [_, token_key, markers_key] = redis_keys(key);
    let mut call = call(&TOKEN, &[INSTANCE_KEY.into(), token_key, markers_key]);
    call.arg(instance).arg(token).arg(ttl);
    call
}

/// Stores a payload under the token of its miss, for so many milliseconds.
pub(super) fn fill(instance: &str, key: &[u8], token: &str, ttl: u64, payload: &[u8]) -> Cmd {
    let [value, token_key, markers_key] = redis_keys(key);
    let mut call = call(&FILL, &[INSTANCE_KEY.into(), value, token_key, markers_key]);
    call.arg(instance).arg(token).arg(ttl).arg(payload);
    call
}

/// What a script says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScriptReply {
    /// It did what it is for.
    Done,
    /// It may not: a mark stands, a token is gone, or it came too late.
    Rejected,
    /// The data is not the one that the connection began with: it was flushed or replaced.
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
