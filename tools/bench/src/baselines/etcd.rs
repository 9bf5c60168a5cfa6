//! Runs etcd with one or more members and accesses it through its JSON gateway (gRPC-gateway). Like
//! kvstore, etcd by default syncs its write-ahead log before it acknowledges a write.

use std::{path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use kvstore_testkit::{ChildProcess, free_port};
use serde::Deserialize;
use tempfile::TempDir;

use crate::{
    http::HttpClient,
    load::{
        BatchResponseMode, KeyDistribution, LoadOperation, LoadPacing, LoadSpec, LoadTarget,
        RunDeadline, ServerDialect, WorkloadSpec,
    },
    workload::{HOT_KEY, VALUE_BYTES, key, key_count},
};

/// etcd's default `--max-txn-ops`.
pub(crate) const BATCH_ITEMS: usize = 128;
const LOADING_CONNECTIONS: usize = 8;
/// A quota that no run reaches. Old revisions count toward it because the benchmark never compacts
/// etcd's history.
const QUOTA_BYTES: u64 = 8 << 30;
const LOADING_TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Its data directory is removed when it is dropped.
pub(crate) struct Etcd {
    process: ChildProcess,
    port: u16,
    dir: TempDir,
}

/// The response to a range request. The gateway encodes 64-bit integers as strings.
#[derive(Debug, Deserialize)]
struct RangeResponse {
    #[serde(default)]
    kvs: Vec<KeyValue>,
    #[serde(default)]
    count: String,
}

#[derive(Debug, Deserialize)]
struct KeyValue {
    value: String,
}

impl Etcd {
    /// Starts a server with a data directory under `work_dir`, loads the keys, and checks them.
    pub(crate) async fn start(work_dir: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("etcd-").tempdir_in(work_dir)?;
        let (process, port) = spawn_one(dir.path()).await?;
        let mut etcd = Self { process, port, dir };
        etcd.load().await?;
        // Restart after loading. Loading permanently enlarges a buffer inside etcd that is copied
        // on every read, so reads are faster in a fresh process.
        etcd.process.stop_or_kill().await?;
        (etcd.process, etcd.port) = spawn_one(etcd.dir.path()).await?;
        etcd.check().await?;
        Ok(etcd)
    }

    /// Returns the target for load generators.
    pub(crate) fn load_target(&self) -> LoadTarget {
        LoadTarget { port: self.port, pid: self.process.pid(), dialect: ServerDialect::Etcd }
    }

    /// Writes every key once, in batches.
    async fn load(&self) -> Result<()> {
        let operation =
            LoadOperation::Batch { items: BATCH_ITEMS, response: BatchResponseMode::Minimal };
        let plan = WorkloadSpec {
            operation,
            keys: KeyDistribution::Scattered(key_count()),
            value_bytes: VALUE_BYTES,
        };
        let load = LoadSpec {
            server: self.load_target(),
            workload: plan,
            connections: LOADING_CONNECTIONS,
            pace: LoadPacing::Closed,
        };
        let stop =
            RunDeadline::after_requests(LOADING_TIMEOUT, key_count().div_ceil(BATCH_ITEMS as u64));
        load.run(stop).await.context("loading etcd").map(drop)
    }

    /// Fails if keys are missing, or if the value of the hot key has the wrong size.
    pub(crate) async fn check(&self) -> Result<()> {
        let mut http = HttpClient::connect(self.port).await?;
        let encoded = |text: &str| BASE64_STANDARD.encode(text);
        let all =
            format!(r#"{{"key":"{}","range_end":"AA==","count_only":true}}"#, encoded(&key(0)));
        let found: RangeResponse = http.post_json("/v3/kv/range", all).await?;
        ensure!(
            found.count == key_count().to_string(),
            "etcd has {} keys instead of {}",
            found.count,
            key_count()
        );
        let one = format!(r#"{{"key":"{}"}}"#, encoded(&key(HOT_KEY)));
        let found: RangeResponse = http.post_json("/v3/kv/range", one).await?;
        let value = found.kvs.first().context("etcd does not have the hot key")?;
        let bytes = BASE64_STANDARD.decode(&value.value)?.len();
        ensure!(
            bytes == VALUE_BYTES,
            "etcd's value for the hot key has an unexpected size of {bytes} bytes"
        );
        Ok(())
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        self.process.stop_or_kill().await
    }
}

/// Starts a single-member cluster and waits for its health check.
async fn spawn_one(dir: &Path) -> Result<(ChildProcess, u16)> {
    let (mut process, port) = spawn(dir, 1)?.pop().context("no etcd member was started")?;
    process
        .wait_ready(|| async {
            let response = async { HttpClient::connect(port).await?.get("/health").await };
            response.await.is_ok_and(|response| response.status.is_success())
        })
        .await?;
    Ok((process, port))
}

/// Starts the members of a cluster and returns each process with its client port.
pub(crate) fn spawn(dir: &Path, members: usize) -> Result<Vec<(ChildProcess, u16)>> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let ports =
        (0..members).map(|_| Ok((free_port()?, free_port()?))).collect::<Result<Vec<_>>>()?;
    let cluster: Vec<_> = ports
        .iter()
        .enumerate()
        .map(|(member, (_, peer))| format!("bench-{member}={}", url(*peer)))
        .collect();
    let mut spawned = Vec::new();
    for (member, (port, peer)) in ports.into_iter().enumerate() {
        let name = format!("bench-{member}");
        let (client_url, peer_url) = (url(port), url(peer));
        let mut command = Command::new("etcd");
        command.args(["--name", &name, "--logger", "zap", "--log-level", "error"]);
        command.arg("--data-dir").arg(dir.join(&name)).current_dir(dir);
        command.args([
            "--listen-client-urls",
            &client_url,
            "--advertise-client-urls",
            &client_url,
            "--listen-peer-urls",
            &peer_url,
        ]);
        command.args([
            "--initial-advertise-peer-urls",
            &peer_url,
            "--initial-cluster",
            &cluster.join(","),
        ]);
        command.arg("--quota-backend-bytes").arg(QUOTA_BYTES.to_string());
        // Remove the user's etcd settings so that they cannot affect the results.
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("ETCD_")) {
                command.env_remove(&name);
            }
        }
        spawned.push((
            ChildProcess::start("etcd", command, Some(&dir.join(format!("{name}.txt"))))?,
            port,
        ));
    }
    Ok(spawned)
}
