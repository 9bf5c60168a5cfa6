//! Installs mimalloc as the allocator for the whole process, including RocksDB, and configures how
//! quickly it returns freed memory to the OS.
//!
//! kvstore needs version 3 of mimalloc, because large blocks are usually freed by a different
//! thread than the one that allocated them. For example, a RocksDB flush frees the memory that the
//! commit thread allocated. Version 3 frees such a block immediately. Version 2 defers the free to
//! the owning thread, which only processes deferred frees on every hundredth page allocation. With
//! blocks of several megabytes, a lot of unused memory accumulates in the meantime.
//!
//! To *purge* is to return freed memory to the OS, and the *purge delay* is how long mimalloc keeps
//! that memory for reuse first. A server adapts both to its resident memory:
//!
//! | supply | resident memory with a budget of 1,024 MiB | purge delay | purging thread |
//! |---|---|---|---|
//! | ample | up to 768 MiB | 1 s | purges every second |
//! | scarce | up to 976 MiB | 10 ms | purges every 10 ms |
//! | critical | above 976 MiB | none | purges every second, as threads purge when they free |

use std::{
    alloc::System,
    ffi::{c_int, c_long},
    io, thread,
    time::{Duration, Instant},
};

// Linking mimalloc replaces the C library's `malloc`, which is slow to release memory when many
// threads allocate and free concurrently.
use mimalloc as _;

use crate::resources;

/// Reaches mimalloc through `malloc`. `mimalloc::MiMalloc` would request an alignment for every
/// block, which takes a slower path.
#[global_allocator]
static ALLOCATOR: System = System;

/// The value of `mi_option_purge_delay` in `mimalloc.h`.
const OPTION_PURGE_DELAY: c_int = 15;
/// How long freed memory is kept for reuse if memory is scarce. With a longer delay, the retained
/// memory can exceed the memory budget.
const SHORT_PURGE_DELAY: Duration = Duration::from_millis(10);
/// How long the server keeps freed memory otherwise. Reusing it saves a page fault for each 4 KiB.
const LONG_PURGE_DELAY: Duration = Duration::from_secs(1);
/// Within this distance of the budget, freed memory is released immediately. Even briefly retained
/// memory adds up, because it stays resident when a buffer reuses only a part of it.
const RESERVE_BYTES: u64 = 48 << 20;
/// A smaller budget counts as this size when the reserve is applied. Otherwise, a server with a
/// small budget would always be within [`RESERVE_BYTES`] of it.
const STRICT_BUDGET_BYTES_MIN: u64 = 256 << 20;
/// How often the server checks whether memory has become scarce.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The value of `mi_option_generic_collect`, which is the number of slow allocations after which a
/// thread looks for its pages that other threads have emptied.
const OPTION_COLLECT_INTERVAL: c_int = 34;
const COLLECT_INTERVAL_NORMAL: c_long = 10_000;
const COLLECT_INTERVAL_CRITICAL: c_long = 1_000;

/// The value of `mi_option_page_reclaim_on_free`.
const OPTION_RECLAIM_ON_FREE: c_int = 35;
/// A thread takes back a page that it has filled when it frees a block there.
const RECLAIM_OWN_PAGES: c_long = 0;
/// No thread takes a full page back, so any thread can release the page once it is empty.
const RECLAIM_NEVER: c_long = -1;

/// The value of `mi_option_allow_thp`, which enables transparent huge pages. A few live bytes can
/// keep an entire 2 MiB huge page resident.
const OPTION_ALLOW_THP: c_int = 43;

#[expect(
    unsafe_code,
    reason = "the mimalloc crate has no safe API for options or for releasing memory"
)]
// SAFETY: The signatures match `mimalloc.h`. The functions accept any argument, because mimalloc
// ignores unknown options. An option is one word, which other threads only read.
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
    #[cfg(test)]
    safe fn mi_good_size(size: usize) -> usize;
    #[cfg(test)]
    safe fn mi_is_in_heap_region(block: *const u8) -> bool;
}

/// Configures the allocator to release freed memory quickly. Call this before any large allocation.
pub(crate) fn configure() {
    set_purge_delay(SHORT_PURGE_DELAY);
    mi_option_set_default(OPTION_ALLOW_THP, 0);
    // mimalloc requests huge pages during its initialization, before any option can be set, so
    // disable them for the whole process. If this fails, the process only uses more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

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

        let is_overdue = purged_at.elapsed() >= LONG_PURGE_DELAY;
        let has_changed = supply != previous;
        if supply == MemorySupply::Scarce || is_overdue || has_changed {
            release_freed_memory();
            purged_at = Instant::now();
        }

        supply.set_options();
        previous = supply;
        thread::sleep(supply.check_interval());
    }
}

/// Returns freed memory to the OS. This overwrites the purge delay, which the caller must restore.
fn release_freed_memory() {
    // `mi_collect` releases nothing while the delay is zero.
    set_purge_delay(SHORT_PURGE_DELAY);
    let force = true;
    mi_collect(force);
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

        // By default, each thread keeps the pages that others have emptied for a long time.
        if self == Self::Critical {
            mi_option_set_default(OPTION_COLLECT_INTERVAL, COLLECT_INTERVAL_CRITICAL);
            mi_option_set_default(OPTION_RECLAIM_ON_FREE, RECLAIM_NEVER);
        } else {
            mi_option_set_default(OPTION_COLLECT_INTERVAL, COLLECT_INTERVAL_NORMAL);
            mi_option_set_default(OPTION_RECLAIM_ON_FREE, RECLAIM_OWN_PAGES);
        }
    }
}

/// Sets mimalloc's own timer, unless `MIMALLOC_PURGE_DELAY` overrides it.
fn set_purge_delay(delay: Duration) {
    let millis = c_long::try_from(delay.as_millis()).unwrap_or(c_long::MAX);
    mi_option_set_default(OPTION_PURGE_DELAY, millis);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `.cargo/config.toml` disables large pages. With them, this would round up to a size class.
    #[test]
    fn large_blocks_do_not_share_pages() {
        assert_eq!(
            mi_good_size(260 << 10),
            (260_usize << 10).next_multiple_of(rustix::param::page_size())
        );
    }

    #[test]
    fn rust_allocates_from_mimalloc() {
        for size in [1, 24, 5_000, 1 << 20] {
            assert!(mi_is_in_heap_region(vec![1_u8; size].as_ptr()), "{size} bytes");
        }
    }

    /// Options are identified by number, and a different mimalloc version may renumber them.
    #[test]
    fn option_numbers_match_the_linked_mimalloc_version() {
        assert_eq!(
            (mi_option_get(OPTION_PURGE_DELAY), mi_option_get(OPTION_ALLOW_THP)),
            (1_000, 1)
        );
        assert_eq!(mi_option_get(OPTION_COLLECT_INTERVAL), 10_000);
        assert_eq!(mi_option_get(OPTION_RECLAIM_ON_FREE), 0);

        configure();
        assert_eq!((mi_option_get(OPTION_PURGE_DELAY), mi_option_get(OPTION_ALLOW_THP)), (10, 0));
    }
}
