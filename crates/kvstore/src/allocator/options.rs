//! Calls mimalloc's C API to set its options and to release freed memory.

use std::{
    ffi::{c_int, c_long},
    time::Duration,
};

/// The value of `mi_option_purge_delay` in `mimalloc.h`.
const OPTION_PURGE_DELAY: c_int = 15;

/// How long freed memory is kept for reuse if memory is scarce. With a longer delay, the retained
/// memory can exceed the memory budget.
pub(super) const SHORT_PURGE_DELAY: Duration = Duration::from_millis(10);

/// The value of `mi_option_generic_collect`, which is the number of slow allocations after which a
/// thread looks for its pages that other threads have emptied.
const OPTION_COLLECT_INTERVAL: c_int = 34;
const COLLECT_INTERVAL_NORMAL: c_long = 10_000;
const COLLECT_INTERVAL_SHORT: c_long = 1_000;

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

/// Sets mimalloc's own timer, unless `MIMALLOC_PURGE_DELAY` overrides it.
pub(super) fn set_purge_delay(delay: Duration) {
    let millis = c_long::try_from(delay.as_millis()).unwrap_or(c_long::MAX);
    mi_option_set_default(OPTION_PURGE_DELAY, millis);
}

/// Returns freed memory to the OS. This overwrites the purge delay, which the caller must restore.
pub(super) fn release_freed_memory() {
    // `mi_collect` releases nothing while the delay is zero.
    set_purge_delay(SHORT_PURGE_DELAY);
    let force = true;
    mi_collect(force);
}

/// Makes each thread release the pages that other threads have emptied soon, at the cost of speed.
pub(super) fn release_empty_pages_early() {
    mi_option_set_default(OPTION_COLLECT_INTERVAL, COLLECT_INTERVAL_SHORT);
}

/// Restores the default, with which each thread keeps its empty pages for a long time.
pub(super) fn keep_empty_pages() {
    mi_option_set_default(OPTION_COLLECT_INTERVAL, COLLECT_INTERVAL_NORMAL);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With `MI_ENABLE_LARGE_PAGES`, blocks of 64 to 512 KiB would share pages of 4 MiB for each size
    /// and thread. A few cached values would keep those pages resident, beyond the memory budget.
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
            (1_000, 2)
        );
        assert_eq!(mi_option_get(OPTION_COLLECT_INTERVAL), 10_000);

        configure();
        assert_eq!((mi_option_get(OPTION_PURGE_DELAY), mi_option_get(OPTION_ALLOW_THP)), (10, 0));
    }
}
