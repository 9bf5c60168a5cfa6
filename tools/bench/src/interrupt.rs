//! Turns Ctrl-C into an error, so that the servers are stopped and their data is removed.

use std::{
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use signal_hook::consts::{SIGINT, SIGTERM};

static IS_INTERRUPTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

pub(crate) fn register() -> Result<()> {
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&IS_INTERRUPTED))?;
    }
    Ok(())
}

pub(crate) fn check() -> Result<()> {
    ensure!(!IS_INTERRUPTED.load(Ordering::Relaxed), "interrupted by a signal");
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "a rate is measured over a fixed time")]
pub(crate) fn sleep(time: Duration) -> Result<()> {
    std::thread::sleep(time);
    check()
}
