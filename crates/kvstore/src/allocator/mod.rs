//! Installs mimalloc as the allocator for the whole process, including RocksDB, and configures how
//! quickly it returns freed memory to the OS.
//!
//! kvstore needs version 3 of mimalloc, because large blocks are usually freed by a different
//! thread than the one that allocated them. For example, a RocksDB flush frees the memory that the
//! commit thread allocated. Version 3 frees such a block immediately. Version 2 defers the free to
//! the owning thread, which only processes deferred frees on every hundredth page allocation. With
//! blocks of several megabytes, a lot of unused memory accumulates in the meantime.

mod options;
mod purge;

use std::alloc::System;

// Linking mimalloc replaces the C library's `malloc`, which is slow to release memory when many
// threads allocate and free concurrently.
use mimalloc as _;

pub(crate) use self::{options::configure, purge::start_purging};

/// Reaches mimalloc through `malloc`. `mimalloc::MiMalloc` would request an alignment for every
/// block, which takes a slower path.
#[global_allocator]
static ALLOCATOR: System = System;
