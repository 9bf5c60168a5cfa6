//! Tests crash recovery over the Redis protocol by sending SIGKILL while clients send pipelines
//! with MULTI, scripts and plain writes. Each pipeline is called a step. Each client counts its
//! steps in its own keys and in one shared hot key, so the counters after a restart reveal lost or
//! partially applied writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::Context as _;
use kvstore_testkit::WAIT_TIMEOUT;
use redis::{AsyncConnectionConfig, RedisResult, aio::MultiplexedConnection};
use tokio::task::JoinSet;

use crate::histories::random_duration;
use crate::server::ServerUnderTest;
use crate::setup::TortureSetup;
use crate::summary::TestReport;

const CLIENTS: usize = 8;
/// After every client has had a step acknowledged, the load runs for a random time in this range.
const LOAD_MS: std::ops::Range<u64> = 100..1_000;
const HOT_KEY: &str = "steps";
const TRANSFER_SCRIPT: &str = "redis.call('DECR', KEYS[1]) redis.call('INCR', KEYS[2]) return \
    redis.call('INCR', KEYS[3])";

pub(crate) async fn run(setup: &TortureSetup, cycles: u32) -> anyhow::Result<TestReport> {
    let (mut launch, address) =
        (setup.launch("kill-pipelines")?, format!("127.0.0.1:{}", kvstore_testkit::free_port()?));
    launch.environment.insert("KVSTORE_REDIS_LISTEN", address.clone().into());
    let client = redis::Client::open(format!("redis://{address}"))?;
    let (mut server, mut violations, mut transfers, mut steps) =
        (ServerUnderTest::start(&launch).await?, Vec::new(), 0, 0);
    for cycle in 1..=cycles {
        let (acknowledged, mut writers) =
            (Arc::new([const { AtomicI64::new(0) }; CLIENTS]), JoinSet::new());
        for number in 0..CLIENTS {
            let (connection, acknowledged) = (connect(&client).await?, Arc::clone(&acknowledged));
            writers.spawn(async move {
                write(connection, &keys(cycle, number), acknowledged.get(number)?).await.err()
            });
        }
        let all_started = async {
            while acknowledged.iter().any(|steps| steps.load(Ordering::SeqCst) == 0) {
                kvstore_testkit::pause().await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, all_started)
            .await
            .context("a client did not get any step acknowledged")?;
        tokio::time::sleep(random_duration(LOAD_MS)).await;
        server.kill().await?;
        let errors =
            writers.join_all().await.into_iter().flatten().filter(|error| !error.is_io_error());
        violations.extend(errors.map(|error| format!("cycle {cycle}: a client got {error}")));
        server = ServerUnderTest::start(&launch).await?;
        let mut connection = connect(&client).await?;
        for (number, acknowledged) in
            acknowledged.iter().map(|steps| steps.load(Ordering::SeqCst)).enumerate()
        {
            let found: [Option<i64>; 5] =
                redis::cmd("MGET").arg(&keys(cycle, number)).query_async(&mut connection).await?;
            let [from, to, x, y, last] = found.map(Option::unwrap_or_default);
            if from != -to || x != y || ![acknowledged, last, x, to, acknowledged + 1].is_sorted() {
                violations.push(format!(
                    "cycle {cycle}: client {number} had {acknowledged} steps acknowledged, but \
                     its keys contain {found:?}"
                ));
            }
            (transfers, steps) = (transfers + to, steps + acknowledged);
        }
        let counted: i64 = redis::cmd("GET").arg(HOT_KEY).query_async(&mut connection).await?;
        violations.extend((counted != transfers).then(|| {
            format!("cycle {cycle}: the hot key counted {counted} transfers instead of {transfers}")
        }));
        if !violations.is_empty() {
            break;
        }
    }
    server.stop().await?;
    let summary = format!("{cycles} cycles, {steps} pipelines acknowledged");
    Ok(TestReport::new(violations, summary).audited(&[launch]))
}

fn keys(cycle: u32, client: usize) -> [String; 5] {
    ["from", "to", "x", "y", "last"].map(|name| format!("{cycle}:{client}:{name}"))
}

/// Connects with retries, because the Redis port may open slightly later than the HTTP port.
pub(crate) async fn connect(client: &redis::Client) -> anyhow::Result<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(Some(WAIT_TIMEOUT));
    let connected = async {
        loop {
            match client.get_multiplexed_async_connection_with_config(&config).await {
                Ok(connection) => return connection,
                Err(_) => kvstore_testkit::pause().await,
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, connected)
        .await
        .context("cannot connect to the server over the Redis protocol")
}

/// Sends one pipeline per step until a pipeline fails.
async fn write(
    mut connection: MultiplexedConnection,
    [from, to, x, y, last]: &[String; 5],
    acknowledged: &AtomicI64,
) -> RedisResult<()> {
    for step in 1.. {
        let mut pipeline = redis::pipe();
        if step % 2 == 0 {
            pipeline
                .cmd("MULTI")
                .cmd("DECR")
                .arg(from)
                .cmd("INCR")
                .arg(to)
                .cmd("INCR")
                .arg(HOT_KEY)
                .cmd("EXEC");
        } else {
            pipeline.cmd("EVAL").arg((TRANSFER_SCRIPT, 3, from, to, HOT_KEY));
        }
        pipeline.cmd("MSET").arg((x, step, y, step)).cmd("SET").arg((last, step, "PX", 9_000_500));
        pipeline.exec_async(&mut connection).await?;
        acknowledged.store(step, Ordering::SeqCst);
    }
    Ok(())
}
