//! The exit codes of the binary, and their descriptions for `--help`.

/// The exit codes. Scripts rely on the numbers, and `docs/reference/commands.md` is generated from
/// the variants' doc comments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// The command succeeded, or the server shut down cleanly after a signal.
    Ok = 0,
    /// The key was not found, the node is unhealthy, or `doctor` or `cluster status` found a
    /// problem.
    NotFoundOrUnhealthy = 1,
    /// The usage or settings are invalid, or the server or object storage rejected a request.
    /// `restore` also uses this code if the archive does not contain the requested time, if you
    /// must choose between timelines with `--history`, or if `--if-new` finds that the archive has
    /// newer writes than the data directory.
    Error = 2,
    /// A directory is in use, is not writable, is on a full disk, does not belong to kvstore, or
    /// was written by a newer version. This code is also used if an archive location contains no
    /// archive.
    DataDir = 3,
    /// The data is corrupt. Restarting does not help, so restore a backup.
    Corrupt = 4,
    /// A write or sync failed, or did not finish before shutdown. Restart the server, which checks
    /// its log at startup.
    StoreFailed = 5,
    /// The server cannot listen on its address.
    Listen = 6,
    /// The server or object storage is unreachable or did not respond in time. `serve` uses this
    /// code only if it cannot reach an archive location that it is using for the first time.
    Unreachable = 7,
    /// A precondition failed. Read the key again before you retry the write.
    PreconditionFailed = 8,
    /// The server stopped before its last writes were archived. Keep the data directory, and
    /// restart the server with `--archive`.
    Unarchived = 9,
    /// A signal interrupted the command, or a second signal interrupted the server's shutdown.
    /// A command that has nothing to clean up ends by the signal itself.
    Interrupted = 130,
}

/// Exit codes for the top-level help. `kvstore man` parses these lists, so separate the codes with
/// semicolons.
pub(crate) const HELP: &str = "Exit codes: 0 success; 1 the key was not found or a check failed; \
    2 invalid usage or a rejected request; 3 a directory is unusable; 4 the data is corrupt; 5 a \
    write or sync failed; 6 the listen address is unavailable; 7 the server is unreachable; 8 a \
    precondition failed; 9 the last writes were not archived; 130 interrupted by a signal.\n\
    The help for each command lists the exit codes that it uses.";

/// Exit codes of `get`.
pub(crate) const GET_HELP: &str = "Exit codes: 0 success; 1 the key was not found; 2 invalid \
    usage or a rejected request; 7 the server is unreachable.";

/// Exit codes of `delete`, `expire` and `merge`.
pub(crate) const DELETE_HELP: &str = "Exit codes: 0 success; 1 the key was not found; 2 invalid \
    usage or a rejected request; 7 the server is unreachable; 8 a precondition failed.";

/// Exit codes of `list`, `count` and `token`.
pub(crate) const REQUEST_HELP: &str = "Exit codes: 0 success; 2 invalid usage or a rejected \
    request; 7 the server is unreachable.";

/// Exit codes of `put`, `incr` and `batch`.
pub(crate) const WRITE_HELP: &str = "Exit codes: 0 success; 2 invalid usage or a rejected \
    request; 7 the server is unreachable; 8 a precondition failed.";

/// Exit codes of `watch`.
pub(crate) const WATCH_HELP: &str = "Exit codes: 0 stdout was closed; 2 invalid usage, a rejected \
    request, or changes that the server no longer retains; 7 the server is unreachable; 130 \
    interrupted by a signal.";

/// Exit codes of `health`.
pub(crate) const HEALTH_HELP: &str = "Exit codes: 0 the node is healthy; 1 the node is unhealthy; \
    2 invalid usage or a rejected request; 7 the server is unreachable.";

/// Exit codes of `import` and `export`.
pub(crate) const TRANSFER_HELP: &str = "Exit codes: 0 success; 2 invalid usage, a rejected \
    request, entries that could not be read, written or stored, or keys that changed during an \
    export; 7 the server is unreachable; 130 interrupted by a signal.";

/// Exit codes of `cluster`.
pub(crate) const CLUSTER_HELP: &str = "Exit codes: 0 success; 1 `status` found no leader, or \
    `status --check` found a problem; 2 invalid usage or a rejected request; 3 the data directory \
    is unusable; 4 the data is corrupt; 7 the server is unreachable.";

/// Exit codes of `config` and `migrate`.
pub(crate) const SETTINGS_HELP: &str = "Exit codes: 0 success; 2 invalid usage or settings, or \
    the database is unreachable or returned an error.";

/// Exit codes of `version`, `completions` and `man`.
pub(crate) const LOCAL_HELP: &str =
    "Exit codes: 0 success; 2 invalid usage, or the output could not be written.";

/// Exit codes of `backup`.
pub(crate) const BACKUP_HELP: &str = "Exit codes: 0 success; 2 invalid usage, a rejected request, \
    or an incomplete transfer; 3 the directory is unusable or not empty, the disk is full, or the \
    backup format is unsupported; 4 the backup is corrupt; 7 the server is unreachable; 130 \
    interrupted by a signal.";

/// Exit codes of `serve`, and the precedence of its settings.
pub(crate) const SERVE_HELP: &str = "Exit codes: 0 clean shutdown after a signal; 2 invalid usage \
    or settings; 3 the data directory is unusable; 4 the data is corrupt; 5 a write or sync \
    failed; 6 the listen address is unavailable; 7 the archive location is unreachable on its \
    first use; 9 the last writes were not archived; 130 a second signal interrupted the \
    shutdown.\n\
    Settings: flags override environment variables, which override the settings file, which \
    overrides the defaults.";

/// Exits immediately, without running static destructors. RocksDB threads may still be using the
/// static objects, and would abort if they were destroyed.
pub(crate) fn now(exit: Exit) -> ! {
    signal_hook::low_level::exit(exit as i32)
}
