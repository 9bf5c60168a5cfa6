//! The server's thread that returns freed memory to the OS, which mimalloc calls *purging*.
//!
//! The *purge delay* is how long mimalloc first keeps that memory for reuse. The closer the process
//! is to its memory budget, the shorter the delay is:
//!
//! | supply | resident memory with a budget of 1,024 MiB | purge delay |
//! |---|---|---|
//! | ample | up to 768 MiB | 1 s |
//! | scarce | up to 976 MiB | 10 ms |
//! | critical | above 976 MiB | none |

use std::{
    io, thread,
    time::{Duration, Instant},
};

use super::options::{
    SHORT_PURGE_DELAY, keep_empty_pages, release_empty_pages_early, release_freed_memory,
    set_purge_delay,
};
use crate::resources;

/// How long freed memory is kept if memory is ample. Reusing it saves a page fault for each 4 KiB.
const LONG_PURGE_DELAY: Duration = Duration::from_secs(1);
/// Within this distance of the budget, freed memory is released immediately. Even briefly retained
/// memory adds up, because it stays resident when a buffer reuses only a part of it.
const RESERVE_BYTES: u64 = 48 << 20;
/// A smaller budget counts as this size when the reserve is applied. Otherwise, a server with a
/// small budget would always be within [`RESERVE_BYTES`] of it.
const STRICT_BUDGET_BYTES_MIN: u64 = 256 << 20;
/// How often the server checks whether memory has become scarce.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a thread that releases freed memory for as long as the process runs.
///
/// A server cannot rely on mimalloc's own timer. In version 3.3.2, the timer stops for good if one
/// thread frees memory just as another one finds nothing to release.
pub(crate) fn start_purging(budget_bytes: u64) -> io::Result<()> {
    thread::Builder::new().name("memory-purge".into()).spawn(move || purge(budget_bytes))?;
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "no event announces that memory was freed")]
fn purge(budget_bytes: u64) -> ! {
    let mut purged_at = Instant::now();
    let mut previous = MemorySupply::Ample;
    loop {
        let supply = MemorySupply::measure(budget_bytes);

        if supply != previous || purged_at.elapsed() >= supply.purge_interval() {
            release_freed_memory();
            purged_at = Instant::now();
        }

        supply.set_options();
        previous = supply;
        thread::sleep(supply.check_interval());
    }
}

/// How much of the budget is left. The less there is, the more speed the allocator gives up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MemorySupply {
    Ample,
    /// The process uses more than three quarters of its budget.
    Scarce,
    /// The process has reached the last [`RESERVE_BYTES`] of its budget.
    Critical,
}

impl MemorySupply {
    fn measure(budget_bytes: u64) -> Self {
        let Some(resident_bytes) = resources::resident_bytes() else { return Self::Scarce };
        let critical_bytes = budget_bytes.max(STRICT_BUDGET_BYTES_MIN) - RESERVE_BYTES;
        let scarce_bytes = budget_bytes / 4 * 3;

        if resident_bytes > critical_bytes {
            Self::Critical
        } else if resident_bytes > scarce_bytes {
            Self::Scarce
        } else {
            Self::Ample
        }
    }

    /// Returns how long the purging thread waits between two purges.
    const fn purge_interval(self) -> Duration {
        match self {
            Self::Ample => LONG_PURGE_DELAY,
            // Purge after every measurement.
            Self::Scarce => Duration::ZERO,
            // Without a purge delay, the other threads already purge whenever they free memory.
            Self::Critical => LONG_PURGE_DELAY,
        }
    }

    /// Returns how long the purging thread sleeps before it measures again.
    const fn check_interval(self) -> Duration {
        match self {
            Self::Ample => CHECK_INTERVAL,
            Self::Scarce | Self::Critical => SHORT_PURGE_DELAY,
        }
    }

    /// Sets how eagerly all threads release the memory that they free. Without their help, the
    /// purging thread cannot keep up with a burst.
    fn set_options(self) {
        set_purge_delay(match self {
            Self::Ample => LONG_PURGE_DELAY,
            Self::Scarce => SHORT_PURGE_DELAY,
            Self::Critical => Duration::ZERO,
        });

        match self {
            Self::Ample | Self::Scarce => keep_empty_pages(),
            Self::Critical => release_empty_pages_early(),
        }
    }
}
