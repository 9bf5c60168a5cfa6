//! `Exit`: every code that the binary exits with.

/// Why the process ends. Scripts rely on the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// It did what was asked; of a server: it was told to stop, and stopped in order.
    Ok = 0,
    /// The key is absent (`get`, `delete`), the node says it is unhealthy (`health`), or there is a problem (`doctor`, `cluster status`).
    Absent = 1,
    /// Wrong usage or settings, or a request that the server refused.
    Error = 2,
    /// `serve`, `backup`, `restore`, `check`: a directory can't be used: in use, not writable, full, not ours, of a newer version.
    DataDir = 3,
    /// `serve`, `backup`, `restore`, `check`: the data is damaged.
    Damaged = 4,
    /// `serve`: a write or sync failed, or did not end before a stop, so what it left behind is not known.
    StoreFailed = 5,
    /// `serve`: the address can't be listened on.
    Listen = 6,
    /// No server or object storage could be reached, or it broke off.
    Unreachable = 7,
    /// The condition of a write did not hold.
    Condition = 8,
    /// `serve`: the server stopped in order, but its last writes exist only in the data directory and not in the archive.
    Unarchived = 9,
    /// A signal cut it short; of `serve`: the second one.
    Killed = 130,
}

pub(crate) const HELP: &str = "Exit codes: 0 done; 1 there is no such key, the node is unhealthy, or there is a problem; 2 wrong usage, or the \
server refused; 3 a directory can't be used; 4 the data is damaged; 5 a write or sync failed; 6 the address can't be listened on; 7 the server \
can't be reached; 8 a condition did not hold; 9 the last writes were not archived; 130 a signal cut it short. Each command's --help has its own.";

/// The list for the help of `get` and `list`.
pub(crate) const READ_HELP: &str =
    "Exit codes: 0 done; 1 there is no such key; 2 wrong usage, or the server refused; 7 the server can't be reached.";

pub(crate) const KEY_HELP: &str = "Exit codes: 0 done; 1 there is no such key; 2 wrong usage, or the server refused; 7 the server can't be \
reached; 8 the condition did not hold.";

/// The list for the help of the other verbs that ask a server.
pub(crate) const CLIENT_HELP: &str =
    "Exit codes: 0 done; 2 wrong usage, or the server refused; 7 the server can't be reached; 8 a condition did not hold.";

pub(crate) const WATCH_HELP: &str = "Exit codes: 0 nobody reads its output any more; 2 wrong usage, changes that the server does not keep any more, or another refusal; 7 the server \
can't be reached; 130 a signal ended it.";

pub(crate) const HEALTH_HELP: &str = "Exit codes: 0 the node is healthy; 1 the node says that it is not; 2 wrong usage, or the server refused; 7 the server can't be reached.";

/// The list for `kvstore import --help` and `kvstore export --help`.
pub(crate) const TRANSFER_HELP: &str = "Exit codes: 0 done; 2 wrong usage, entries that can't be read, written or stored, or the server refused; \
7 the server can't be reached; 130 a signal cut it short.";

pub(crate) const CLUSTER_HELP: &str = "Exit codes: 0 done; 1 `status` finds no leader, or with --check any fault; 2 wrong usage, or the server refused; 3 the data directory can't be used; 4 the data \
is damaged; 7 the server can't be reached.";

/// The list for the help of the verbs that take settings and do not serve.
pub(crate) const SETTINGS_HELP: &str = "Exit codes: 0 done; 2 wrong usage or settings, or a database that can't be reached or refused.";

/// The list for the help of the verbs that tell of the binary alone.
pub(crate) const LOCAL_HELP: &str = "Exit codes: 0 done; 2 wrong usage, or an output that can't be written.";

/// The list for `kvstore backup --help`.
pub(crate) const BACKUP_HELP: &str = "Exit codes: 0 done; 2 wrong usage, or the server refused; 3 a directory can't be used: it \
holds something, is full, or is not a backup that this version reads; 4 the backup is damaged; 7 the server can't be reached, or broke off; 130 a signal cut it short.";

pub(crate) const SERVE_HELP: &str = "Exit codes: 0 stopped by a signal; 2 wrong usage or settings; 3 the data directory can't be used; \
4 the data is damaged; 5 a write or sync failed while running; 6 the address can't be listened on; 7 the archive's storage \
can't be reached at the first start with it; 9 it stopped before its last writes were archived; 130 a second signal cut the shutdown short.\n\
Settings: flags go before the environment, the environment before the file, the file before the defaults.";

/// Ends the process at once. Static destructors do not run: threads of RocksDB may still use what they destroy, and abort.
pub(crate) fn now(exit: Exit) -> ! {
    signal_hook::low_level::exit(exit as i32)
}
