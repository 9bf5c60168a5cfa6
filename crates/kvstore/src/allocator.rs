//! The allocator of the process, RocksDB's memory included, and how soon it gives back to the system what was freed.
//!
//! Large blocks are mostly freed by another thread than the one that allocated them: a flush frees what the committer wrote. Version 2 of
//! mimalloc leaves such a block to its thread, which looks at every hundredth page that it asks for; of blocks with megabytes that is too
//! late. Version 3 frees it at once.

use std::ffi::{c_int, c_long};

/// The system's allocator gives memory back slowly under churn from many threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay` of `mimalloc.h`.
const PURGE_DELAY: c_int = 15;
/// How long freed memory is held for those who ask next. Held for a second, which is the default, it adds up to more than the budget.
const PURGE_DELAY_MS: c_long = 10;

/// `mi_option_allow_thp`: whether memory is taken in pages of 2 MiB, which a few bytes keep whole.
const HUGE_PAGES: c_int = 43;

#[expect(unsafe_code, reason = "mimalloc takes its options from C alone, or from the environment")]
// SAFETY: these are the signatures in `mimalloc.h`. Both take any value: an option that does not exist is passed over.
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
}

/// Has freed memory given back soon, unless `MIMALLOC_PURGE_DELAY` says when. To be called before anything large is allocated.
pub(crate) fn configure() {
    mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS);
    mi_option_set_default(HUGE_PAGES, 0);
    // What mimalloc asks the system for at its own start, before any option can be set. Where it can't be had, more memory is held.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Options have numbers, which another version may give to others.
    #[test]
    fn option_numbers_match_the_linked_mimalloc_version() {
        assert_eq!((mi_option_get(PURGE_DELAY), mi_option_get(HUGE_PAGES)), (1_000, 1));
        configure();
        assert_eq!((mi_option_get(PURGE_DELAY), mi_option_get(HUGE_PAGES)), (PURGE_DELAY_MS, 0));
    }
}
