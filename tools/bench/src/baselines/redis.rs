//! Runs a Redis server with the same durability as kvstore. With `appendfsync always`, a write is
//! acknowledged only after its fsync.

use std::{net::Ipv4Addr, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use kvstore_testkit::{ChildProcess, free_port};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

use crate::{
    load::{LoadTarget, ServerDialect},
    workload::{HOT_KEY, VALUE_BYTES, key, key_count, value},
};

const LOADING_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of commands per pipeline during loading.
const LOADING_CHUNK: u64 = 1_000;

/// A running server. Its data directory is removed when it is dropped.
pub(crate) struct RedisPeer {
    process: ChildProcess,
    port: u16,
    _dir: TempDir,
}

impl RedisPeer {
    /// Starts a server with a data directory under `work_dir`, loads the keys, and checks its
    /// configuration.
    pub(crate) async fn start(work_dir: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("redis-").tempdir_in(work_dir)?;
        let port = free_port()?;
        let mut command = Command::new("redis-server");
        command
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .arg("--dir")
            .arg(dir.path());
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        // An AOF rewrite during a round would slow Redis down and make kvstore look better.
        command.args(["--auto-aof-rewrite-percentage", "0"]);
        let mut process =
            ChildProcess::start("redis-server", command, Some(&dir.path().join("output.txt")))?;
        process.wait_ready(|| async { InlineRedisClient::open(port).await.is_ok() }).await?;
        timeout(LOADING_TIMEOUT, load(port)).await.context("loading Redis timed out")??;
        let redis = Self { process, port, _dir: dir };
        redis.check().await?;
        Ok(redis)
    }

    /// Returns the target for load generators.
    pub(crate) fn load_target(&self) -> LoadTarget {
        LoadTarget { port: self.port, pid: self.process.pid(), dialect: ServerDialect::Redis }
    }

    /// Checks that Redis syncs every write and contains the loaded keys.
    pub(crate) async fn check(&self) -> Result<()> {
        let mut connection = InlineRedisClient::open(self.port).await?;
        let setting = connection.query("CONFIG GET appendfsync\r\n", 5).await?;
        ensure!(setting.contains("always"), "Redis does not sync every write: {setting}");
        let state = connection.query("INFO persistence\r\n", 1).await?;
        for expected in ["aof_enabled:1", "aof_last_write_status:ok"] {
            ensure!(state.contains(expected), "Redis does not report {expected}: {state}");
        }
        let reply = connection.query(&format!("GET {}\r\n", key(HOT_KEY)), 1).await?;
        ensure!(
            reply.trim_end().len() == VALUE_BYTES,
            "Redis returned {reply} for a key that was loaded"
        );
        Ok(())
    }

    pub(crate) async fn stop(mut self) -> Result<()> {
        self.process.stop_or_kill().await
    }
}

async fn load(port: u16) -> Result<()> {
    let mut connection = InlineRedisClient::open(port).await?;
    let numbers: Vec<u64> = (0..key_count()).collect();
    for chunk in numbers.chunks(usize::try_from(LOADING_CHUNK)?) {
        connection
            .set_all(chunk.iter().map(|number| (key(*number), value(*number, VALUE_BYTES))))
            .await?;
    }
    Ok(())
}

/// A minimal client that uses inline commands, for loading and checks.
struct InlineRedisClient(BufReader<TcpStream>);

impl InlineRedisClient {
    async fn open(port: u16) -> Result<Self> {
        let mut connection =
            Self(BufReader::new(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?));
        connection.0.write_all(b"PING\r\n").await?;
        let line = connection.line().await?;
        ensure!(line == "+PONG", "Redis replied to PING with {line}");
        Ok(connection)
    }

    async fn set_all(&mut self, pairs: impl Iterator<Item = (String, String)>) -> Result<()> {
        let mut text = String::new();
        let mut count = 0;
        for (key, value) in pairs {
            text.push_str(&format!("SET {key} {value}\r\n"));
            count += 1;
        }
        self.0.write_all(text.as_bytes()).await?;
        for _ in 0..count {
            let line = self.line().await?;
            ensure!(line == "+OK", "Redis replied to SET with {line}");
        }
        Ok(())
    }

    /// Sends a command and reads its reply. If `line_count` is 1, the reply must be a bulk string.
    /// Otherwise it is an array, which is read as `line_count` raw lines.
    async fn query(&mut self, command: &str, line_count: usize) -> Result<String> {
        self.0.write_all(command.as_bytes()).await?;
        if line_count > 1 {
            let mut lines = Vec::new();
            for _ in 0..line_count {
                lines.push(self.line().await?);
            }
            return Ok(lines.join(" "));
        }
        let header = self.line().await?;
        let length: usize = header
            .strip_prefix('$')
            .and_then(|text| text.parse().ok())
            .with_context(|| format!("Redis replied with {header}"))?;
        let mut bytes = vec![0; length + 2];
        self.0.read_exact(&mut bytes).await?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    async fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line).await? > 0, "Redis closed the connection");
        Ok(line.trim_end().to_owned())
    }
}
