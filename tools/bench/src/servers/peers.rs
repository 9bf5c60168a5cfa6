//! Starts the servers that kvstore is compared with. Kvrocks and etcd are optional.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use kvstore_testkit::{ChildProcess, free_port};

use super::{
    Cgroup, http,
    kvstore::ServerVariables,
    server::{BenchNode, BenchServer},
};
use crate::{
    bench::{Bench, find_program},
    load::{Dialect, WireProtocol},
    report,
};

/// A quota that no run reaches, although the benchmark never compacts etcd's history.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;

/// Starts Valkey, or Redis if Valkey is not installed.
pub(crate) fn valkey(bench: &Bench, environment: ServerVariables) -> Result<BenchServer> {
    let (name, mut command) = match command("valkey-server") {
        Ok(command) => ("Valkey", command),
        Err(_) => ("Redis", command("redis-server").context("install Valkey or Redis")?),
    };
    command.envs(environment.iter().copied());
    command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
    // Rewriting the log would slow down some rounds and not others.
    command.args(["--auto-aof-rewrite-percentage", "0"]);
    start_like_redis(bench, name, command)
}

/// Starts Kvrocks. In a cgroup, it gets a block cache that fits the memory limit.
pub(crate) fn kvrocks(
    bench: &Bench,
    cgroup: Option<&Cgroup>,
    environment: ServerVariables,
) -> Result<Option<BenchServer>> {
    let Some(path) = report::optional("Kvrocks", locate("kvrocks")) else { return Ok(None) };
    let mut command = match cgroup.map(Cgroup::wrapper) {
        Some([shell, arguments @ ..]) => {
            let mut command = command(&shell.to_string_lossy())?;
            command.args(arguments).arg(path).args(["--rocksdb.block_cache_size", "64"]);
            command
        }
        None => command("kvrocks")?,
    };

    command.envs(environment.iter().copied());
    start_kvrocks(bench, command).map(Some)
}

/// Starts Kvrocks with a block cache at which it uses about as much memory as kvstore.
pub(crate) fn kvrocks_with_small_cache(bench: &Bench) -> Result<Option<BenchServer>> {
    let Some(mut command) = report::optional("Kvrocks", command("kvrocks")) else {
        return Ok(None);
    };
    command.args(["--rocksdb.block_cache_size", "256"]);
    start_kvrocks(bench, command).map(Some)
}

/// Starts etcd with `keys` values of 100 bytes.
pub(crate) fn etcd(bench: &Bench, members: usize, keys: u64) -> Result<Option<BenchServer>> {
    if report::optional("etcd", command("etcd")).is_none() {
        return Ok(None);
    }
    let dir = bench.new_dir()?;
    let peer_ports = (0..members).map(|_| free_port()).collect::<Result<Vec<_>>>()?;
    let mut etcd = start_etcd(&dir, &peer_ports)?;
    etcd.fill(keys, 100)?;
    if !bench.is_quick {
        // Loading permanently enlarges a buffer that etcd copies on every read, so reads are faster
        // in a new process. The pause lets etcd commit, so that it has no batches to replay.
        etcd.wait_for_compaction(bench)?;
        drop(etcd);
        etcd = start_etcd(&dir, &peer_ports)?;
    }
    Ok(Some(etcd))
}

/// Returns a command that ignores the user's settings, and is killed if this process dies.
pub(crate) fn command(program: &str) -> Result<Command> {
    let mut command = Command::new("setpriv");
    command.env_clear().arg("--pdeathsig=KILL").arg(locate(program)?);
    Ok(command)
}

fn locate(program: &str) -> Result<PathBuf> {
    find_program(program).with_context(|| format!("{program} is not on the PATH"))
}

fn start_kvrocks(bench: &Bench, mut command: Command) -> Result<BenchServer> {
    command.args(["--rocksdb.write_options.sync", "yes"]);
    start_like_redis(bench, "Kvrocks", command)
}

fn start_like_redis(
    bench: &Bench,
    name: &'static str,
    mut command: Command,
) -> Result<BenchServer> {
    let dir = bench.new_dir()?;
    let port = free_port()?;
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir"]).arg(&dir);
    let process = ChildProcess::start(name, command, None)?;
    let node = BenchNode { process, dir, http_port: None, redis_port: Some(port) };
    BenchServer::when_ready(name, Dialect::Redis, vec![node], |node| node.call(&["PING"]))?.paused()
}

fn start_etcd(parent: &Path, peer_ports: &[u16]) -> Result<BenchServer> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let members: Vec<_> = peer_ports.iter().map(|port| format!("{port}={}", url(*port))).collect();
    let mut nodes = Vec::new();
    for peer_port in peer_ports {
        let name = peer_port.to_string();
        let dir = parent.join(&name);
        let port = free_port()?;
        let mut etcd = command("etcd")?;
        etcd.args(["--name", &name, "--logger", "zap", "--log-level", "error"]);
        etcd.args(["--listen-client-urls", &url(port), "--advertise-client-urls", &url(port)]);
        etcd.args(["--listen-peer-urls", &url(*peer_port)]);
        etcd.args(["--initial-advertise-peer-urls", &url(*peer_port)]);
        etcd.args(["--initial-cluster", &members.join(","), "--data-dir"]).arg(&dir);
        etcd.args(["--quota-backend-bytes", &ETCD_QUOTA_BYTES.to_string()]);
        let process = ChildProcess::start("etcd", etcd, None)?;
        nodes.push(BenchNode { process, dir, http_port: Some(port), redis_port: None });
    }
    BenchServer::when_ready("etcd", Dialect::Etcd, nodes, |node| {
        http::post(node.port(WireProtocol::Http)?, "/v3/kv/range", r#"{"key":"AA=="}"#).map(drop)
    })
}
