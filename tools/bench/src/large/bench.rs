//! The shared context of the larger-than-memory benchmark, and a helper that loads a server under a
//! memory limit.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use super::settings::LargeBenchCommand;
use crate::{
    cgroup::Cgroup,
    kvstore::{Kvstore, KvstoreConfig},
    load::loader::BulkLoader,
    progress::progress,
    rounds::RoundSchedule,
};

pub(super) const VALUE_BYTES: usize = 200;
const LOAD_BATCH: u64 = 5_000;
pub(super) const BASELINE_KEY_COUNT: u64 = 100_000;
/// Compaction is considered finished once the total size of the SST files has not changed for this
/// long.
const COMPACTION_IDLE_TIME: Duration = Duration::from_secs(5);
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(300);

/// The context that the read and write benchmarks share.
pub(super) struct LargeBench<'a> {
    pub(super) binary: &'a Path,
    pub(super) work_dir: &'a Path,
    pub(super) schedule: RoundSchedule,
    pub(super) settings: &'a LargeBenchCommand,
}

impl LargeBench<'_> {
    pub(super) fn cgroup(&self, name: &str) -> Result<Arc<Cgroup>> {
        Ok(Arc::new(Cgroup::create(name, self.settings.cap_mb << 20, self.work_dir)?))
    }

    pub(super) fn load_timeout(&self) -> Duration {
        Duration::from_secs(self.settings.load_seconds_max)
    }

    /// Starts a server in a cgroup, loads the entries, and waits for compaction to finish.
    pub(super) async fn start_loaded_server(
        &self,
        cgroup: &Cgroup,
        entries: u64,
    ) -> Result<Kvstore> {
        let settings = vec![("KVSTORE_MEMORY_MB", self.settings.memory_mb.to_string())];
        let setup = KvstoreConfig {
            binary: self.binary,
            work_dir: self.work_dir,
            cgroup: Some(cgroup),
            settings,
        };
        let mut server = Kvstore::start(setup).await?;
        progress!("loading {entries} entries into kvstore");
        let loader = BulkLoader {
            port: server.port,
            entries,
            value_bytes: VALUE_BYTES,
            batch_size: LOAD_BATCH,
            connections: 4,
            timeout: self.load_timeout(),
        };
        let elapsed = match loader.run().await {
            Ok(elapsed) => elapsed,
            Err(error) => {
                // If the server has exited, report that instead of the broken connection.
                server.process.check_running()?;
                return Err(error);
            }
        };
        progress!("{:.0} entries per second", entries as f64 / elapsed.as_secs_f64());
        wait_for_compaction(&server).await;
        server.check_operations(entries, VALUE_BYTES, 100, 100).await?;
        Ok(server)
    }
}

/// Waits until compaction has finished, for at most [`COMPACTION_TIMEOUT`].
async fn wait_for_compaction(server: &Kvstore) {
    progress!("waiting for compaction to finish");
    let started = Instant::now();
    let (mut last, mut since) = (server.stored_bytes(".sst"), started);
    while since.elapsed() < COMPACTION_IDLE_TIME && started.elapsed() < COMPACTION_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let now = server.stored_bytes(".sst");
        if now != last {
            (last, since) = (now, Instant::now());
        }
    }
}

/// Returns `figure`, or fails if it is NaN or infinite, which means that it was not measured.
pub(super) fn finite(figure: f64, what: &str) -> Result<f64> {
    figure.is_finite().then_some(figure).with_context(|| format!("{what} was not measured"))
}
