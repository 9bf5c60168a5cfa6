//! `ReloadWatcher`: when files are to be read again: at SIGHUP, and when their content has changed.
//! It does not know what they hold.
//!
//! Kubernetes and certbot replace files without a signal. They are polled, since notifications miss
//! swapped links and network mounts.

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
    /// The content at the last poll, and at the last reload.
    polled: blake3::Hash,
    loaded: blake3::Hash,
}

impl ReloadWatcher {
    /// To be called before the files are first read, so that no change is missed.
    pub(crate) fn new(files: Vec<PathBuf>) -> io::Result<Self> {
        let content = fingerprint(&files);
        let mut ticks = interval(Duration::from_millis(RELOAD_POLL_MS));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            files,
            hangup: signal(SignalKind::hangup())?,
            ticks,
            polled: content,
            loaded: content,
        })
    }

    /// Waits for the next reason to read them. A change counts once two polls agree: files are replaced one after the other.
    pub(crate) async fn next(&mut self) {
        loop {
            let is_signaled = tokio::select! {
                _ = self.hangup.recv() => true,
                _ = self.ticks.tick() => false,
            };
            let content = fingerprint(&self.files);
            let is_stable = std::mem::replace(&mut self.polled, content) == content;
            if is_signaled || (is_stable && content != self.loaded) {
                self.loaded = content;
                return;
            }
        }
    }
}

/// A file that can't be read counts as empty. So does a pipe, which reading would wait for.
fn fingerprint(files: &[PathBuf]) -> blake3::Hash {
    let mut hasher = blake3::Hasher::new();
    for file in files.iter().filter(|file| file.is_file()) {
        hasher.update(blake3::hash(&fs::read(file).unwrap_or_default()).as_bytes());
    }
    hasher.finalize()
}
