//! Sends random pipelines that read and increment counters of several types, and records them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use parking_lot::Mutex;
use rand::{Rng as _, seq::IndexedRandom as _};
use redis::aio::{ConnectionLike as _, MultiplexedConnection};
use redis::{Cmd, Value};

use super::counters::{CounterOperation, anomaly};
use crate::random;

/// Each step has its counter, whether it increments it, and its commands. `@` stands for the key.
/// The last reply is the counter, or an array whose elements must all equal it. `#` makes a
/// member so long that its sorted set is paged.
const STEPS: [(&str, bool, &str); 14] = [
    ("string", false, "GET @"),
    ("string", true, "INCR @"),
    ("string", true, "PING; EVAL return(redis.call('INCR',KEYS[1])) 1 @"),
    ("pair", false, "MULTI; GET @a; GET @b; EXEC"),
    ("pair", false, "MGET @a @b"),
    ("pair", true, "MULTI; INCR @a; INCR @b; EXEC"),
    ("pair", true, "EVAL return{redis.call('INCR','@a'),redis.call('INCR','@b')} 0"),
    ("hash", false, "GET; HGET @ n"),
    ("hash", true, "HINCRBY @ n 1"),
    ("list", false, "LLEN @"),
    ("list", true, "RPUSH @ element"),
    ("scores", false, "ZMSCORE @ #a #b"),
    ("scores", true, "MULTI; ZINCRBY @ 1 #a; ZINCRBY @ 1 #b; EXEC"),
    ("string", false, "WATCH @; UNWATCH; GET @"),
];
const PIPELINE_STEPS_MAX: usize = 24;

#[derive(Default)]
pub(super) struct PipelineHistory {
    clock: AtomicU64,
    counters: Mutex<BTreeMap<String, Vec<CounterOperation>>>,
    pub(super) acknowledged: AtomicU64,
    pub(super) rejected: AtomicU64,
}

impl PipelineHistory {
    /// Sends one pipeline. Returns `false` if the connection is lost.
    pub(super) async fn send(
        &self,
        connection: &mut MultiplexedConnection,
        round: u32,
    ) -> anyhow::Result<bool> {
        let (mut random, mut pipeline, mut steps) = (random::rng(), redis::pipe(), Vec::new());
        let may_write = random.random_ratio(2, 3);
        let choices: Vec<_> = STEPS.iter().filter(|(_, writes, _)| may_write || !writes).collect();
        for _ in 0..random.random_range(1..=PIPELINE_STEPS_MAX) {
            let &&(counter, is_increment, commands) =
                choices.choose(&mut random).context("no steps")?;
            let key = format!("{round}:{counter}:{}", random.random_range(0..3));
            for command in commands.replace('@', &key).replace('#', &"m".repeat(100)).split("; ") {
                pipeline.add_command(Cmd::new()).arg(Vec::from_iter(command.split(' ')));
            }
            steps.push((key, is_increment, pipeline.len() - 1));
        }
        let invoked = self.clock.fetch_add(1, Ordering::SeqCst);
        let replies = match connection.req_packed_commands(&pipeline, 0, pipeline.len()).await {
            Err(error) if error.is_io_error() && !error.is_timeout() => Vec::new(),
            replies => replies?,
        };
        let returned = self.clock.fetch_add(1, Ordering::SeqCst);
        let mut counters = self.counters.lock();
        for (key, is_increment, index) in steps {
            let value = match replies.get(index) {
                Some(Value::ServerError(error)) if is_increment && error.code() == "UNKNOWN" => {
                    None
                }
                Some(Value::ServerError(error))
                    if is_increment && matches!(error.code(), "OOM" | "TRYAGAIN") =>
                {
                    self.rejected.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                reply => reply.map(counter_value).transpose().with_context(|| key.clone())?,
            };
            // Only a push always needs more disk space.
            if is_increment && value.is_some() && key.contains("list") {
                self.acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            counters.entry(key).or_default().push(CounterOperation {
                invoked,
                returned,
                is_increment,
                value,
            });
        }
        Ok(!replies.is_empty())
    }

    pub(super) fn operations(&self) -> usize {
        self.counters.lock().values().map(Vec::len).sum()
    }

    pub(super) fn anomalies(&self) -> Vec<String> {
        self.counters
            .lock()
            .iter()
            .filter_map(|(key, history)| Some(format!("{key}: {}", anomaly(history)?)))
            .collect()
    }
}

fn counter_value(reply: &Value) -> anyhow::Result<u64> {
    let Value::Array(items) = reply else {
        return Ok(redis::from_redis_value_ref::<Option<u64>>(reply)?.unwrap_or(0));
    };
    anyhow::ensure!(items.first() == items.last(), "a transaction was not atomic: {items:?}");
    counter_value(items.first().context("an empty reply")?)
}
