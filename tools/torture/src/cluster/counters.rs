//! Checks that each request takes effect exactly once. Clients increment shared counters through
//! every kind of forwarded write, and never retry. Their replies must be distinct and must account
//! for the final values. Clients of nodes that survive a failover must not see any error either.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::{AppendOptions, Client, ClientError, PatchOptions, WriteOutcome};
use kvstore_testkit::{WAIT_TIMEOUT, eventually};
use kvstore_types::{CollectionKind, Edit, Expiry, Key};
use redis::{AsyncConnectionConfig, RedisError, aio::MultiplexedConnection};
use tokio::task::JoinSet;

use super::deployment::ClusterDeployment;

const PAUSE: Duration = Duration::from_millis(5);
const ERROR_BACKOFF: Duration = Duration::from_millis(200);
const WARM_UP: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Counter {
    Incr,
    Exec,
    Script,
    HttpPatch,
    HttpAppend,
}

const COUNTERS: [Counter; 5] =
    [Counter::Incr, Counter::Exec, Counter::Script, Counter::HttpPatch, Counter::HttpAppend];

struct IncrementFailure {
    may_be_applied: bool,
    text: String,
}

type Increment = Result<u64, IncrementFailure>;

pub(super) struct CounterLoad {
    prefix: String,
    allows_errors: bool,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<(Counter, Vec<Increment>)>,
}

impl CounterLoad {
    /// Starts the clients. If only the leader is going to fail, pass it as `victim`. It then gets no
    /// clients, and every error is a violation.
    pub(super) async fn start(
        deployment: &ClusterDeployment,
        victim: Option<usize>,
    ) -> anyhow::Result<Self> {
        let prefix = format!("counter/{}/", jiff::Timestamp::now().as_microsecond());
        let (stop, mut tasks) = (Arc::<AtomicBool>::default(), JoinSet::new());
        for index in deployment.all_except(victim.as_slice()) {
            for counter in COUNTERS {
                let (node, stop) = (deployment.node(index)?, Arc::clone(&stop));
                let key = Key::new(&format!("{prefix}{counter:?}"))?;
                let mut client = CounterClient {
                    http: node.client.clone(),
                    redis: node.redis.clone(),
                    connection: None,
                };
                tasks.spawn(async move {
                    let mut results = Vec::new();
                    while !stop.load(Ordering::Relaxed) {
                        let result = client.increment(counter, &key).await;
                        tokio::time::sleep(if result.is_ok() { PAUSE } else { ERROR_BACKOFF })
                            .await;
                        results.push(result);
                    }
                    (counter, results)
                });
            }
        }
        tokio::time::sleep(WARM_UP).await;
        Ok(Self { prefix, allows_errors: victim.is_none(), stop, tasks })
    }

    /// Stops the clients, checks and deletes the counters, and returns the number of increments.
    pub(super) async fn verify(self, deployment: &ClusterDeployment) -> anyhow::Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        let (clients, mut total) = (self.tasks.join_all().await, 0);
        let query = async |command: &str, key: &str| -> anyhow::Result<Option<u64>> {
            let mut connection = connect(&deployment.node(0)?.redis).await?;
            Ok(redis::cmd(command).arg(key).query_async(&mut connection).await?)
        };
        for counter in COUNTERS {
            let results =
                clients.iter().filter(|(own, _)| *own == counter).flat_map(|(_, results)| results);
            let mut replies: Vec<u64> = results.clone().flatten().copied().collect();
            let mut failures = results.filter_map(|result| result.as_ref().err());
            let unknown = failures.clone().filter(|failure| failure.may_be_applied).count();
            if let Some(failure) = failures.next().filter(|_| !self.allows_errors) {
                anyhow::bail!("{counter:?} failed on a surviving node: {}", failure.text);
            }
            let key = format!("{}{counter:?}", self.prefix);
            let read = if counter == Counter::HttpAppend { "LLEN" } else { "GET" };
            let value = eventually("the counter to be read", async || query(read, &key).await)
                .await?
                .unwrap_or(0);
            let acknowledged = replies.len();
            replies.sort_unstable();
            replies.dedup();
            anyhow::ensure!(
                replies.len() == acknowledged
                    && replies.last() <= Some(&value)
                    && usize::try_from(value)? <= acknowledged + unknown,
                "{counter:?} was not applied exactly once: its value is {value} after {acknowledged} \
                 replies ({} distinct) and {unknown} unknown outcomes",
                replies.len()
            );
            eventually("the counter to be deleted", async || query("DEL", &key).await).await?;
            total += acknowledged;
        }
        Some(total).filter(|total| *total > 0).context("no increment succeeded")
    }
}

struct CounterClient {
    http: Client,
    redis: redis::Client,
    connection: Option<MultiplexedConnection>,
}

impl CounterClient {
    async fn increment(&mut self, counter: Counter, key: &Key) -> Increment {
        let mut request = redis::pipe();
        match counter {
            Counter::Incr => request.cmd("INCR").arg(key.as_str()),
            Counter::Exec => request.atomic().cmd("INCR").arg(key.as_str()),
            Counter::Script => {
                request.cmd("EVAL").arg(("return redis.call('INCR', KEYS[1])", 1, key.as_str()))
            }
            Counter::HttpPatch => {
                let options = PatchOptions::default();
                return Ok(self
                    .http
                    .patch(key, &Edit::Increment(1), Expiry::Keep, &options)
                    .await?
                    .entry
                    .version);
            }
            Counter::HttpAppend => {
                let (elements, options) =
                    (serde_json::from_str(r#"[""]"#).map_err(not_sent)?, AppendOptions::default());
                return Ok(self
                    .http
                    .append_elements(key, CollectionKind::List, elements, &options)
                    .await?
                    .length);
            }
        };
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => connect(&self.redis).await.map_err(not_sent)?,
        };
        let (value,) = request.query_async(&mut connection).await?;
        self.connection = Some(connection);
        Ok(value)
    }
}

async fn connect(client: &redis::Client) -> Result<MultiplexedConnection, RedisError> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(WAIT_TIMEOUT))
        .set_response_timeout(Some(WAIT_TIMEOUT));
    client.get_multiplexed_async_connection_with_config(&config).await
}

fn not_sent(error: impl ToString) -> IncrementFailure {
    IncrementFailure { may_be_applied: false, text: error.to_string() }
}

impl From<ClientError> for IncrementFailure {
    fn from(error: ClientError) -> Self {
        Self { may_be_applied: error.outcome() == WriteOutcome::Unknown, text: error.to_string() }
    }
}

impl From<RedisError> for IncrementFailure {
    fn from(error: RedisError) -> Self {
        let text = format!("{error:?}");
        let is_rejection = ["CLUSTERDOWN", "TRYAGAIN", "OOM"]
            .iter()
            .any(|code| text.to_uppercase().contains(code));
        Self { may_be_applied: !is_rejection, text }
    }
}
