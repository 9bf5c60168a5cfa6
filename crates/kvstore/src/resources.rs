//! Resource limits of the process: file descriptors, the mode of new files, and the memory it shows in its metrics.

use rustix::{
    fs::Mode,
    process::{Resource, getrlimit, setrlimit, umask},
};

/// Keeps other users out of the files that are made from now on: they hold what a store does.
pub(crate) fn keep_files_private() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// Open files that are left to the store beside connections: a table holds 64 MiB or so.
pub(crate) const STORE_FILES: u64 = 4_096;

/// Raises the soft limit of open files to the hard one: connections and table files both need them.
pub(crate) fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

/// How many connections may be held, so that the store can still open its files.
pub(crate) fn connections_max(requested: usize) -> usize {
    let Some(files) = getrlimit(Resource::Nofile).current else { return requested };
    let max =
        requested.min(usize::try_from(files - STORE_FILES.min(files / 2)).unwrap_or(usize::MAX));
    if max < requested {
        tracing::warn!(
            max,
            requested,
            files,
            "fewer connections are held than --max-connections allows: raise the limit of open files"
        );
    }
    max
}

/// Bytes of memory that the process holds, as the kernel counts them.
pub(crate) fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split_whitespace().nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}
