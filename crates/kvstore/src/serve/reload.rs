//! Tells the caller to reload a set of files when SIGHUP arrives or their content changes. The
//! caller parses the files.
//!
//! Kubernetes and certbot replace files without sending a signal. The files are polled, because
//! file system notifications miss swapped symbolic links and changes on network mounts.

use std::{fs, io, path::PathBuf, time::Duration};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Interval, MissedTickBehavior, interval},
};

use crate::limits::RELOAD_POLL_MS;

pub(crate) struct ReloadWatcher {
    files: Vec<PathBuf>,
    hangup: Signal,
    ticks: Interval,
    /// The content hash at the last poll, which shows whether the files have stopped changing.
    hash_at_last_poll: blake3::Hash,
    hash_at_last_reload: blake3::Hash,
}

impl ReloadWatcher {
    /// Starts watching the files. Call this before reading them for the first time, so that no
    /// change is missed.
    pub(crate) fn new(files: Vec<PathBuf>) -> io::Result<Self> {
        let content = fingerprint(&files);
        let mut ticks = interval(Duration::from_millis(RELOAD_POLL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        Ok(Self {
            files,
            hangup: signal(SignalKind::hangup())?,
            ticks,
            hash_at_last_poll: content,
            hash_at_last_reload: content,
        })
    }

    /// Waits until the files should be reloaded. A change only counts after two polls return the
    /// same content, because related files are replaced one at a time.
    pub(crate) async fn next(&mut self) {
        loop {
            let is_signaled = tokio::select! {
                _ = self.hangup.recv() => true,
                _ = self.ticks.tick() => false,
            };

            let has_stable_change = self.poll_files();
            if is_signaled || has_stable_change {
                self.hash_at_last_reload = self.hash_at_last_poll;
                return;
            }
        }
    }

    /// Hashes the files. Returns whether they differ from the last reload and are now stable.
    fn poll_files(&mut self) -> bool {
        let hash = fingerprint(&self.files);
        let is_stable = hash == self.hash_at_last_poll;
        self.hash_at_last_poll = hash;
        is_stable && hash != self.hash_at_last_reload
    }
}

/// Hashes the content of the files. An unreadable file counts as empty, and a pipe is skipped
/// because reading it would block.
fn fingerprint(files: &[PathBuf]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for file in files.iter().filter(|file| file.is_file()) {
        hasher.update(blake3::hash(&fs::read(file).unwrap_or_default()).as_bytes());
    }
    hasher.finalize()
}
