//! Starts the servers that are compared. They run at the same time and contain the same keys.

use std::{path::Path, time::Duration};

use anyhow::Result;

use super::bench::StandardBench;
use crate::{
    baselines::{bare_route::BareRoute, etcd::Etcd, redis::RedisPeer},
    kvstore::{Kvstore, KvstoreConfig},
    load::{LoadTarget, loader::BulkLoader},
    machine::program_version,
    report::BenchReport,
    workload::{BATCH_ITEMS, HOT_KEY, PAGE_ENTRIES, VALUE_BYTES, key_count},
};

const LOADING_TIMEOUT: Duration = Duration::from_secs(120);

/// kvstore and the servers that it is compared with.
pub(super) struct ComparedServers {
    pub(super) kvstore: Kvstore,
    pub(super) bare: BareRoute,
    pub(super) redis: RedisPeer,
    /// `None` if etcd could not be started. The report mentions this, and the other servers are
    /// still measured.
    pub(super) etcd: Option<Etcd>,
}

/// Starts a kvstore server with the given configuration and loads the keys.
pub(super) async fn start_loaded(setup: KvstoreConfig<'_>) -> Result<Kvstore> {
    let server = Kvstore::start(setup).await?;
    let loader = BulkLoader {
        port: server.port,
        entries: key_count(),
        value_bytes: VALUE_BYTES,
        batch_size: 1_000,
        connections: 2,
        timeout: LOADING_TIMEOUT,
    };
    loader.run().await?;
    Ok(server)
}

/// Returns the names and versions of the servers.
pub(super) async fn versions(kvstore: &Path) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    for (name, program) in
        [("kvstore", kvstore), ("redis", Path::new("redis-server")), ("etcd", Path::new("etcd"))]
    {
        all.push((name, program_version(program).await.unwrap_or_else(|| "not found".to_owned())));
    }
    all
}

impl ComparedServers {
    pub(super) async fn start(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<Self> {
        let kvstore = start_loaded(bench.setup()).await?;
        kvstore.check_operations(key_count(), VALUE_BYTES, PAGE_ENTRIES, BATCH_ITEMS).await?;
        let entry = kvstore.check_entry(HOT_KEY, VALUE_BYTES).await?;
        let bare = BareRoute::start(bench.work_dir, &entry).await?;
        let redis = RedisPeer::start(bench.work_dir).await?;
        let etcd = match Etcd::start(bench.work_dir).await {
            Ok(etcd) => Some(etcd),
            Err(error) => {
                report.record_skipped("etcd", format!("{error:#}"));
                None
            }
        };
        Ok(Self { kvstore, bare, redis, etcd })
    }

    /// Returns the servers that support GET.
    pub(super) fn readers(&self) -> Vec<(&'static str, LoadTarget)> {
        let mut all = self.writers();
        all.insert(1, ("bare route", self.bare.load_target()));
        all
    }

    /// Returns the servers that support durable writes.
    pub(super) fn writers(&self) -> Vec<(&'static str, LoadTarget)> {
        let etcd = self.etcd.as_ref().map(|etcd| ("etcd", etcd.load_target()));
        [("kvstore", self.kvstore.load_target()), ("redis", self.redis.load_target())]
            .into_iter()
            .chain(etcd)
            .collect()
    }

    /// Checks that the servers are running and that the measured data is intact.
    pub(super) async fn check(&mut self) -> Result<()> {
        self.kvstore.process.check_running()?;
        for number in [0, HOT_KEY, key_count() - 1] {
            self.kvstore.check_entry(number, VALUE_BYTES).await?;
        }
        if let Some(etcd) = &self.etcd {
            etcd.check().await?;
        }
        self.redis.check().await
    }

    pub(super) async fn stop(self) -> Result<()> {
        if let Some(etcd) = self.etcd {
            etcd.stop().await?;
        }
        self.kvstore.stop().await?;
        self.bare.stop().await?;
        self.redis.stop().await
    }
}
