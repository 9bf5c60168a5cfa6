//! `InjectedFault`: the faults that are injected into a deployment: crashes, pauses (SIGSTOP), network partitions and lost responses.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::{Direction, Flow, Postgres, Proxy, Redis, Signal};
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use tokio::task::block_in_place;
use tokio::time::Instant;

use super::deployment::{Database, PostgresDeployment};
use crate::histories::random_duration;

/// A fault, which ends after a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InjectedFault {
    /// kill -9 and a restart.
    PostgresKilled,
    /// An immediate shutdown and a restart.
    PostgresRestarted,
    /// PostgreSQL's responses to one node are lost, those to commits included, and the connections are closed.
    ResponsesLost,
    /// A network partition: nothing from one node reaches PostgreSQL.
    PostgresPartitioned,
    NodeKilled,
    /// SIGSTOP, then SIGCONT.
    NodePaused,
    /// kill -9 and a restart from the last snapshot (RDB), if there is one.
    RedisKilled,
    RedisPaused,
    RedisFlushed,
    /// Redis saves a snapshot, which it loads after the next crash: a cache with stale entries.
    RedisSaved,
    /// Redis refuses the connections of one node.
    RedisRefused,
    /// A network partition between Redis and one node.
    RedisPartitioned,
}

impl InjectedFault {
    /// Faults of Redis and of the links to it.
    pub(super) const REDIS: [Self; 6] = [
        Self::RedisKilled,
        Self::RedisPaused,
        Self::RedisFlushed,
        Self::RedisSaved,
        Self::RedisRefused,
        Self::RedisPartitioned,
    ];

    /// Faults of PostgreSQL and of the links to it.
    pub(super) const POSTGRES: [Self; 4] = [
        Self::PostgresKilled,
        Self::PostgresRestarted,
        Self::ResponsesLost,
        Self::PostgresPartitioned,
    ];

    pub(super) const NODES: [Self; 2] = [Self::NodeKilled, Self::NodePaused];

    /// Injects the fault, waits for a random time within `length` (in milliseconds), and ends the fault.
    pub(super) async fn inject(
        self,
        deployment: &mut PostgresDeployment,
        duration: std::ops::Range<u64>,
    ) -> anyhow::Result<()> {
        let index = rand::rng().random_range(0..deployment.nodes.len());
        let duration = random_duration(duration);
        match self {
            Self::PostgresKilled => {
                let postgres = managed_postgres(deployment)?;
                block_in_place(|| postgres.kill())?;
                tokio::time::sleep(duration).await;
                block_in_place(|| postgres.restart())
            }
            // `restart` shuts down a running server in immediate mode.
            Self::PostgresRestarted => {
                let postgres = managed_postgres(deployment)?;
                block_in_place(|| postgres.restart())
            }
            Self::ResponsesLost => {
                lose_responses(postgres_proxy(deployment, index)?, duration).await
            }
            Self::PostgresPartitioned => {
                let proxy = postgres_proxy(deployment, index)?;
                proxy.set(Direction::ToServer, Flow::Hold);
                tokio::time::sleep(duration).await;
                proxy.heal();
                // The delayed data is stale, so the connections are closed.
                proxy.cut();
                Ok(())
            }
            Self::NodeKilled => {
                deployment.node(index)?.kill().await?;
                tokio::time::sleep(duration).await;
                deployment.node(index)?.start().await
            }
            Self::NodePaused => {
                deployment.node(index)?.running()?.process.signal(Signal::STOP)?;
                tokio::time::sleep(duration).await;
                deployment.node(index)?.running()?.process.signal(Signal::CONT)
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
                deployment.node(index)?.redis_proxy.refuse();
                tokio::time::sleep(duration).await;
                deployment.node(index)?.redis_proxy.heal();
                Ok(())
            }
            Self::RedisPartitioned => {
                deployment.node(index)?.redis_proxy.set_both(Flow::Hold);
                tokio::time::sleep(duration).await;
                deployment.node(index)?.redis_proxy.heal();
                Ok(())
            }
        }
    }

    /// Chooses one of these at random.
    pub(super) fn one_of(faults: &[Self]) -> anyhow::Result<Self> {
        faults.choose(&mut rand::rng()).copied().context("no fault to choose from")
    }
}

fn managed_postgres(deployment: &PostgresDeployment) -> anyhow::Result<&Postgres> {
    match &deployment.database {
        Database::Managed(postgres) => Ok(postgres),
        Database::External => anyhow::bail!("a database that was given is not broken"),
    }
}

/// The proxy between PostgreSQL and a node.
fn postgres_proxy(deployment: &mut PostgresDeployment, index: usize) -> anyhow::Result<&Proxy> {
    deployment
        .node(index)?
        .postgres_proxy
        .as_ref()
        .context("a database that was given has no link to break")
}

/// Responses are lost for short periods with pauses in between. To lose the response to a commit, the ones to the statements before it
/// must arrive.
const LOST_MS: std::ops::Range<u64> = 5..30;
const DELIVERED_MS: std::ops::Range<u64> = 30..150;

async fn lose_responses(proxy: &Proxy, duration: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        proxy.set(Direction::ToClient, Flow::CutAtNext);
        tokio::time::sleep(random_duration(LOST_MS)).await;
        proxy.heal();
        tokio::time::sleep(random_duration(DELIVERED_MS)).await;
    }
    Ok(())
}

const REDIS_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a command to Redis and expects the reply OK.
fn send_command(redis: &Redis, command: &str) -> anyhow::Result<()> {
    block_in_place(|| {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, redis.port()))?;
        stream.set_read_timeout(Some(REDIS_REPLY_TIMEOUT))?;
        stream.write_all(format!("{command}\r\n").as_bytes())?;
        let mut reply = [0; 5];
        stream.read_exact(&mut reply)?;
        anyhow::ensure!(
            reply == *b"+OK\r\n",
            "Redis answers {command} with {:?}",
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
            Self::ResponsesLost => "PostgreSQL's answers lost",
            Self::PostgresPartitioned => "PostgreSQL out of reach",
            Self::NodeKilled => "node killed",
            Self::NodePaused => "node stopped",
            Self::RedisKilled => "Redis killed",
            Self::RedisPaused => "Redis stopped",
            Self::RedisFlushed => "Redis flushed",
            Self::RedisSaved => "Redis saved",
            Self::RedisRefused => "Redis cut off from one node",
            Self::RedisPartitioned => "Redis out of one node's reach",
        })
    }
}
