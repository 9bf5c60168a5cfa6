//! Installs mimalloc as the allocator for the whole process, including RocksDB, and configures how
//! quickly it returns freed memory to the OS.
//!
//! kvstore needs version 3 of mimalloc, because large blocks are usually freed by a different
//! thread than the one that allocated them. For example, a RocksDB flush frees the memory that the
//! commit thread allocated. Version 3 frees such a block immediately. Version 2 defers the free to
//! the owning thread, which only processes deferred frees on every hundredth page allocation. With
//! blocks of several megabytes, a lot of unused memory accumulates in the meantime.

use std::{
    alloc::System,
    ffi::{c_int, c_long},
};

// Linking mimalloc replaces the C library's `malloc`, which is slow to release memory when many
// threads allocate and free concurrently.
use mimalloc as _;

/// Reaches mimalloc through `malloc`. `mimalloc::MiMalloc` would request an alignment for every
/// block, which takes a slower path.
#[global_allocator]
static ALLOCATOR: System = System;

/// The value of `mi_option_purge_delay` in `mimalloc.h`.
const OPTION_PURGE_DELAY: c_int = 15;
/// How long freed memory is kept for reuse. With the default of one second, the retained memory can
/// exceed the memory budget.
const PURGE_DELAY_MS: c_long = 10;

/// The value of `mi_option_allow_thp`, which enables transparent huge pages. A few live bytes can
/// keep an entire 2 MiB huge page resident.
const OPTION_ALLOW_THP: c_int = 43;

#[expect(
    unsafe_code,
    reason = "mimalloc options can only be set through its C API or environment variables"
)]
// SAFETY: The signatures match `mimalloc.h`. The functions accept any argument, because mimalloc
// ignores unknown options.
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
    #[cfg(test)]
    safe fn mi_good_size(size: usize) -> usize;
    #[cfg(test)]
    safe fn mi_is_in_heap_region(block: *const u8) -> bool;
}

/// Configures the allocator to release freed memory quickly, unless `MIMALLOC_PURGE_DELAY`
/// overrides the delay. Call this before any large allocation.
pub(crate) fn configure() {
    mi_option_set_default(OPTION_PURGE_DELAY, PURGE_DELAY_MS);
    mi_option_set_default(OPTION_ALLOW_THP, 0);
    // mimalloc requests huge pages during its initialization, before any option can be set, so
    // disable them for the whole process. If this fails, the process only uses more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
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
        configure();
        assert_eq!(
            (mi_option_get(OPTION_PURGE_DELAY), mi_option_get(OPTION_ALLOW_THP)),
            (PURGE_DELAY_MS, 0)
        );
    }
}
