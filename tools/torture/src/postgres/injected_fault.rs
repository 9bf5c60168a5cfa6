//! The faults that can be injected into a PostgreSQL deployment: crashes, pauses (SIGSTOP), network
//! partitions and lost responses.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::{PostgresServer, Proxy, RedisServer, Signal, TrafficDirection, TrafficFlow};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::deployment::PostgresDeployment;
use crate::histories::random_duration;
use crate::random;

/// A temporary fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum InjectedFault {
    /// Kills PostgreSQL with SIGKILL and restarts it.
    PostgresKilled,
    /// Shuts down PostgreSQL in immediate mode and restarts it.
    PostgresRestarted,
    /// Drops PostgreSQL's responses to one node, including responses to commits, and closes the
    /// connections.
    ResponsesLost,
    /// Partitions the network so that no data from one node reaches PostgreSQL.
    PostgresPartitioned,
    NodeKilled,
    /// Pauses a node with SIGSTOP and resumes it with SIGCONT.
    NodePaused,
    /// Kills Redis with SIGKILL and restarts it from its last RDB snapshot, if there is one.
    RedisKilled,
    RedisPaused,
    RedisFlushed,
    /// Makes Redis save a snapshot. After the next crash, Redis loads it and therefore has stale
    /// cache entries.
    RedisSaved,
    /// Refuses one node's connections to Redis.
    RedisRefused,
    /// Partitions the network between Redis and one node.
    RedisPartitioned,
}

impl InjectedFault {
    /// Faults that affect Redis or the connections to it.
    pub(super) const REDIS: [Self; 6] = [
        Self::RedisKilled,
        Self::RedisPaused,
        Self::RedisFlushed,
        Self::RedisSaved,
        Self::RedisRefused,
        Self::RedisPartitioned,
    ];

    /// Faults that affect PostgreSQL or the connections to it.
    pub(super) const POSTGRES: [Self; 4] = [
        Self::PostgresKilled,
        Self::PostgresRestarted,
        Self::ResponsesLost,
        Self::PostgresPartitioned,
    ];

    pub(super) const NODES: [Self; 2] = [Self::NodeKilled, Self::NodePaused];

    /// Injects the fault, waits for a random number of milliseconds within `duration`, and then
    /// heals the fault.
    pub(crate) async fn inject(
        self,
        deployment: &mut PostgresDeployment,
        duration: std::ops::Range<u64>,
    ) -> anyhow::Result<()> {
        let index = random::rng().random_range(0..deployment.nodes.count());
        let redis_proxy = deployment.redis_proxies.get(index).context("no such node")?;
        let duration = random_duration(duration);
        match self {
            Self::PostgresKilled => {
                let postgres = managed_postgres(deployment)?;
                block_in_place(|| postgres.kill())?;
                tokio::time::sleep(duration).await;
                block_in_place(|| postgres.restart())
            }
            // If the server is still running, this first shuts it down in immediate mode.
            Self::PostgresRestarted => {
                let postgres = managed_postgres(deployment)?;
                block_in_place(|| postgres.restart())
            }
            Self::ResponsesLost => {
                lose_responses(postgres_proxy(deployment, index)?, duration).await
            }
            Self::PostgresPartitioned => {
                let proxy = postgres_proxy(deployment, index)?;
                proxy.set(TrafficDirection::ToServer, TrafficFlow::Hold);
                tokio::time::sleep(duration).await;
                proxy.heal();
                // Close the connections because the delayed data is stale.
                proxy.cut();
                Ok(())
            }
            Self::NodeKilled => {
                deployment.nodes.kill_nodes(&[index]);
                tokio::time::sleep(duration).await;
                deployment.nodes.start_nodes(&[index])
            }
            Self::NodePaused => {
                deployment.nodes.node(index).signal(Signal::STOP);
                tokio::time::sleep(duration).await;
                deployment.nodes.node(index).signal(Signal::CONT);
                deployment.nodes.node_mut(index).check_running()
            }
            Self::RedisKilled => {
                block_in_place(|| deployment.redis.kill())?;
                tokio::time::sleep(duration).await;
                block_in_place(|| deployment.redis.restart())
            }
            Self::RedisPaused => {
                deployment.redis.signal(Signal::STOP)?;
                tokio::time::sleep(duration).await;
                deployment.redis.signal(Signal::CONT)
            }
            Self::RedisFlushed => send_command(&deployment.redis, "FLUSHALL"),
            Self::RedisSaved => send_command(&deployment.redis, "SAVE"),
            Self::RedisRefused => {
                redis_proxy.refuse();
                tokio::time::sleep(duration).await;
                redis_proxy.heal();
                Ok(())
            }
            Self::RedisPartitioned => {
                redis_proxy.set_both(TrafficFlow::Hold);
                tokio::time::sleep(duration).await;
                redis_proxy.heal();
                Ok(())
            }
        }
    }

    /// Chooses one of `faults` at random.
    pub(super) fn one_of(faults: &[Self]) -> anyhow::Result<Self> {
        faults.choose(&mut random::rng()).copied().context("no fault to choose from")
    }
}

fn managed_postgres(deployment: &PostgresDeployment) -> anyhow::Result<&PostgresServer> {
    Ok(deployment.managed_database().context("cannot inject faults into an external database")?.0)
}

/// Returns the proxy between a node and PostgreSQL.
fn postgres_proxy(deployment: &PostgresDeployment, index: usize) -> anyhow::Result<&Proxy> {
    deployment
        .postgres_proxies
        .get(index)
        .context("an external database has no proxy for injecting faults")
}

/// Responses are dropped only in short bursts, because a commit's response can be lost only if the
/// responses to the preceding statements arrive.
const LOST_MS: std::ops::Range<u64> = 5..30;
const DELIVERED_MS: std::ops::Range<u64> = 30..150;

async fn lose_responses(proxy: &Proxy, duration: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        proxy.set(TrafficDirection::ToClient, TrafficFlow::CutAtNext);
        tokio::time::sleep(random_duration(LOST_MS)).await;
        proxy.heal();
        tokio::time::sleep(random_duration(DELIVERED_MS)).await;
    }
    Ok(())
}

const REDIS_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a command to Redis and checks that the reply is OK.
fn send_command(redis: &RedisServer, command: &str) -> anyhow::Result<()> {
    block_in_place(|| {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, redis.port()))?;
        stream.set_read_timeout(Some(REDIS_REPLY_TIMEOUT))?;
        stream.write_all(format!("{command}\r\n").as_bytes())?;
        let mut reply = [0; 5];
        stream.read_exact(&mut reply)?;
        anyhow::ensure!(
            reply == *b"+OK\r\n",
            "Redis replied to {command} with {:?}",
            String::from_utf8_lossy(&reply)
        );
        Ok(())
    })
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PostgresKilled => "PostgreSQL killed",
            Self::PostgresRestarted => "PostgreSQL restarted",
            Self::ResponsesLost => "PostgreSQL responses lost",
            Self::PostgresPartitioned => "PostgreSQL partitioned from one node",
            Self::NodeKilled => "node killed",
            Self::NodePaused => "node paused",
            Self::RedisKilled => "Redis killed",
            Self::RedisPaused => "Redis paused",
            Self::RedisFlushed => "Redis flushed",
            Self::RedisSaved => "Redis saved",
            Self::RedisRefused => "Redis connections refused for one node",
            Self::RedisPartitioned => "Redis partitioned from one node",
        })
    }
}
