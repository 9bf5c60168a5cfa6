//! Logs the first request that exceeds each limit, because many applications hide the error from
//! their users. The details must not contain keys or values.

use std::{
    fmt::Display,
    sync::{Mutex, PoisonError},
};

/// Logs a limit that the flag `setting` raises.
#[cold]
pub fn log_setting_once(setting: &'static str, detail: &dyn Display) {
    if is_first(setting) {
        tracing::warn!(%detail, "a request exceeded a limit; if the application needs more, raise \
            {setting} (this is logged only once)");
    }
}

/// Logs any other limit. `name` distinguishes it from the others.
#[cold]
pub fn log_limit_once(name: &'static str, detail: &dyn Display) {
    if is_first(name) {
        tracing::warn!(%detail, "a request was rejected; check whether the application handles \
            the error (this is logged only once)");
    }
}

/// Records that the limit `name` was exceeded, and returns whether this is the first time.
fn is_first(name: &'static str) -> bool {
    static LOGGED: Mutex<Vec<&str>> = Mutex::new(Vec::new());
    let mut logged = LOGGED.lock().unwrap_or_else(PoisonError::into_inner);
    if logged.contains(&name) {
        return false;
    }

    logged.push(name);
    true
}
