//! A Redis client that moves between the nodes and distinguishes three kinds of failure: a request
//! that was not applied, a request with an unknown outcome, and an error that no fault can explain.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use kvstore_testkit::{Deployment, WAIT_TIMEOUT};
use rand::RngExt as _;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, Pipeline, RedisError, ToRedisArgs};

use crate::random;
use crate::server::NodeClients;

/// A client changes its node after this many requests on average, so that a restarted node gets
/// clients again.
const REQUESTS_PER_NODE: u32 = 200;
const ERROR_BACKOFF: Duration = Duration::from_millis(20);

pub(super) struct QueueConnection {
    nodes: Vec<redis::Client>,
    current: Option<MultiplexedConnection>,
}

#[derive(Debug, PartialEq, Eq)]
enum RequestFailure {
    NotApplied,
    Unknown,
    Unexpected,
}

impl QueueConnection {
    pub(super) fn new(deployment: &Deployment) -> Self {
        let nodes = NodeClients::of(deployment).into_iter().map(|node| node.redis).collect();
        Self { nodes, current: None }
    }

    /// Retries a request until it gets a reply. The request must be safe to repeat.
    pub(super) async fn send<T: FromRedisValue>(&mut self, request: Pipeline) -> anyhow::Result<T> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(reply) = self.send_at_most_once(&request).await? {
                return Ok(reply);
            }
            anyhow::ensure!(Instant::now() < deadline, "no reply for {WAIT_TIMEOUT:?}");
        }
    }

    /// Sends a request, and retries it only if the previous attempt is known not to have been
    /// applied. Returns `None` if the outcome is unknown. In that case, the request may still take
    /// effect, even after later requests.
    pub(super) async fn send_at_most_once<T: FromRedisValue>(
        &mut self,
        request: &Pipeline,
    ) -> anyhow::Result<Option<T>> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let (failure, error) = match self.connect().await? {
                Ok(mut connection) => match request.query_async::<(T,)>(&mut connection).await {
                    Ok((reply,)) => {
                        let stays = !random::rng().random_ratio(1, REQUESTS_PER_NODE);
                        self.current = stays.then_some(connection);
                        return Ok(Some(reply));
                    }
                    Err(error) => (RequestFailure::of(&error), error),
                },
                Err(error) => (RequestFailure::NotApplied, error),
            };
            anyhow::ensure!(failure != RequestFailure::Unexpected, "unexpected reply: {error}");
            tokio::time::sleep(ERROR_BACKOFF).await;
            if failure == RequestFailure::Unknown {
                return Ok(None);
            }
            anyhow::ensure!(Instant::now() < deadline, "rejected for {WAIT_TIMEOUT:?}: {error}");
        }
    }

    /// Takes the current connection, or connects to a random node.
    async fn connect(&mut self) -> anyhow::Result<Result<MultiplexedConnection, RedisError>> {
        if let Some(connection) = self.current.take() {
            return Ok(Ok(connection));
        }
        let node =
            self.nodes.get(random::rng().random_range(0..self.nodes.len())).context("no nodes")?;
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(WAIT_TIMEOUT))
            .set_response_timeout(Some(WAIT_TIMEOUT));
        Ok(node.get_multiplexed_async_connection_with_config(&config).await)
    }
}

/// Builds a request from one command's name and arguments.
pub(super) fn command(words: impl ToRedisArgs) -> Pipeline {
    let mut request = redis::pipe();
    request.add_command(Cmd::new()).arg(words);
    request
}

/// Builds a `MULTI` transaction. `Pipeline::atomic` is not used because it discards the error code
/// of a failed `EXEC`.
pub(super) fn transaction(commands: impl IntoIterator<Item = Vec<String>>) -> Pipeline {
    let mut request = redis::pipe();
    request.cmd("MULTI").ignore();
    for words in commands {
        request.add_command(Cmd::new()).arg(words).ignore();
    }
    request.cmd("EXEC");
    request
}

impl RequestFailure {
    fn of(error: &RedisError) -> Self {
        if error.is_io_error() {
            return Self::Unknown;
        }
        // In a transaction, the first error is the cause of any later one.
        let errors = error.clone().into_server_errors();
        match errors.as_deref().and_then(<[_]>::first).map(|(_, error)| error.code()) {
            Some("TRYAGAIN" | "CLUSTERDOWN") => Self::NotApplied,
            Some("UNKNOWN") => Self::Unknown,
            // This error is not a violation, because a stalled machine can make any transaction
            // exceed its time limit.
            _ if error.to_string().contains("ran for too long") => Self::NotApplied,
            _ => Self::Unexpected,
        }
    }
}
