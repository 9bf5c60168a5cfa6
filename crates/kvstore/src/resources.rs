//! Manages process-level resources: the open file limit, the umask, and the resident memory.

use rustix::{
    fs::Mode,
    process::{Resource, getrlimit, setrlimit, umask},
};

/// Sets the umask so that other users cannot access new files, which contain the store's data.
pub(crate) fn keep_files_private() {
    umask(Mode::RWXG | Mode::RWXO);
}

/// The number of file descriptors reserved for the store. Each SST file needs one descriptor and
/// contains 16 MiB of data, or more in a large store.
pub(crate) const STORE_FILES: u64 = 4_096;

/// Raises the soft open file limit to the hard limit, because both connections and SST files need
/// file descriptors.
pub(crate) fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current == limit.maximum {
        return;
    }

    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}

/// Returns the connection limit, reduced if necessary to leave enough file descriptors for the
/// store.
pub(crate) fn connections_max(requested: usize) -> usize {
    let Some(files) = getrlimit(Resource::Nofile).current else { return requested };
    let store_files = STORE_FILES.min(files / 2);
    let connection_files = usize::try_from(files - store_files).unwrap_or(usize::MAX);
    let max = requested.min(connection_files);

    if max < requested {
        tracing::warn!(
            max,
            requested,
            files,
            "the connection limit is lower than --max-connections because of the open file limit; \
             raise the open file limit"
        );
    }
    max
}

/// Returns the resident set size of the process in bytes.
pub(crate) fn resident_bytes() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut fields = statm.split_whitespace();
    let _total_pages = fields.next()?;
    let resident_pages: u64 = fields.next()?.parse().ok()?;
    Some(resident_pages * rustix::param::page_size() as u64)
}
