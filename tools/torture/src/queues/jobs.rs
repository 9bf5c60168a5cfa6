//! The producers and workers of a reliable queue, and the final check of their results.
//!
//! A worker moves a job to its own processing list. It then atomically removes the job from that
//! list and records it in a set, a sorted set, a hash and a stream.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use rand::RngExt as _;

use super::connection::{QueueConnection, command, transaction};
use super::contents::{self, ElementPair, RedisType};
use super::ledger::JobLedger;
use crate::random;

pub(super) const PRODUCERS: usize = 4;
pub(super) const WORKERS: usize = 16;

const QUEUE: &str = "jobs:queue";
const RESULTS: [(&str, RedisType); 4] = [
    ("jobs:set", RedisType::Set),
    ("jobs:zset", RedisType::SortedSet),
    ("jobs:hash", RedisType::Hash),
    (STREAM, RedisType::Stream),
];
const STREAM: &str = "jobs:stream";
const JOBS_PER_PUSH_MAX: usize = 8;
const BLOCK_SECONDS: &str = "0.5";
const IDLE_PAUSE: Duration = Duration::from_millis(5);

/// The script is safe to repeat, because it does nothing if the job is no longer in the processing
/// list.
const FINISH_SCRIPT: &str = "local number, job, score = unpack(ARGV)
    if redis.call('LREM', KEYS[1], 1, job) == 0 then return 0 end
    redis.call('SADD', KEYS[2], number)
    redis.call('ZADD', KEYS[3], score, job)
    redis.call('HSET', KEYS[4], number, job)
    redis.call('XADD', KEYS[5], '*', 'element', number)
    return 1";

/// Pushes jobs until the test stops. A push with an unknown outcome is repeated.
pub(super) async fn produce(
    mut connection: QueueConnection,
    producer: usize,
    ledger: &Mutex<JobLedger>,
    stopped: &AtomicBool,
) -> anyhow::Result<()> {
    while !stopped.load(Ordering::Relaxed) {
        let numbers =
            ledger.lock().assign(producer, random::rng().random_range(1..=JOBS_PER_PUSH_MAX));
        if numbers.is_empty() {
            tokio::time::sleep(IDLE_PAUSE).await;
            continue;
        }
        let push = command(("LPUSH", QUEUE, Vec::from_iter(numbers.clone().map(payload))));
        while connection.send_at_most_once::<u64>(&push).await?.is_none() {
            ledger.lock().note_unknown_write(numbers.clone());
        }
        ledger.lock().note_acknowledged(numbers);
    }
    Ok(())
}

/// Processes jobs until the test stops and the queue is empty.
pub(super) async fn work(
    mut connection: QueueConnection,
    worker: usize,
    ledger: &Mutex<JobLedger>,
    stopped: &AtomicBool,
) -> anyhow::Result<()> {
    let processing = processing_list(worker);
    let take = command(("BLMOVE", QUEUE, &processing, "RIGHT", "LEFT", BLOCK_SECONDS));
    let mut latest_by_producer = HashMap::new();
    loop {
        if let Some(Some(job)) = connection.send_at_most_once::<Option<String>>(&take).await? {
            let number = job_number(&job)?;
            let producer = ledger.lock().producer_if_unique(number);
            let previous =
                producer.and_then(|producer| latest_by_producer.insert(producer, number));
            ensure!(previous < Some(number), "job {number} arrived after job {previous:?}");
            finish(&mut connection, &processing, number, ledger).await?;
            continue;
        }
        // If the reply to a `BLMOVE` was lost, the job may be in the processing list without this
        // worker knowing. Finish any such jobs.
        let abandoned: Vec<String> =
            connection.send(command(("LRANGE", &processing, 0, -1))).await?;
        for job in abandoned {
            finish(&mut connection, &processing, job_number(&job)?, ledger).await?;
        }
        if stopped.load(Ordering::Relaxed) {
            return Ok(());
        }
    }
}

/// Checks the queue and the results after all clients have stopped. Returns the number of jobs
/// that were duplicated by retries.
pub(super) async fn verify(
    connection: &mut QueueConnection,
    ledger: &Mutex<JobLedger>,
) -> anyhow::Result<usize> {
    let (mut waiting, mut recorded) = (Vec::new(), Vec::new());
    for list in (0..WORKERS).map(processing_list).chain([QUEUE.to_owned()]) {
        for (job, _) in contents::read(connection, &list, RedisType::List).await? {
            waiting.push(job_number(&job)?);
        }
    }
    for (number, _) in contents::read(connection, STREAM, RedisType::Stream).await? {
        recorded.push(number.parse().with_context(|| format!("the stream contains {number:?}"))?);
    }
    let duplicates = ledger.lock().check(&recorded, &waiting)?;
    // A job is added to all result collections atomically, so they must contain the same jobs as
    // the stream. The set must also match the stream's order, because it returns its members in
    // insertion order.
    let mut seen = HashSet::new();
    recorded.retain(|number| seen.insert(*number));
    for (key, kind) in RESULTS.into_iter().filter(|(key, _)| *key != STREAM) {
        let inserted = recorded.iter().map(|&number| result(kind, number)).collect();
        contents::verify(connection, key, kind, inserted).await?;
    }
    Ok(duplicates)
}

/// Records a job with `MULTI` or with a script, depending on its number.
async fn finish(
    connection: &mut QueueConnection,
    processing: &str,
    number: usize,
    ledger: &Mutex<JobLedger>,
) -> anyhow::Result<()> {
    let job = payload(number);
    if number.is_multiple_of(2) {
        let writes = RESULTS.map(|(key, kind)| kind.add(key, &result(kind, number)));
        let remove = ["LREM", processing, "1", &job].map(str::to_owned).to_vec();
        let request = transaction(writes.into_iter().chain([remove]));
        if connection.send_at_most_once::<()>(&request).await?.is_some() {
            return ledger.lock().note_finished(number);
        }
        ledger.lock().note_unknown_write(number..number + 1);
    }
    let keys = (processing, RESULTS.map(|(key, _)| key).to_vec());
    let script = command(("EVAL", FINISH_SCRIPT, 5, keys, number, job, score(number)));
    connection.send::<u64>(script).await?;
    ledger.lock().note_finished(number)
}

fn processing_list(worker: usize) -> String {
    format!("jobs:processing:{worker}")
}

/// Returns a job's contents. One job in eleven is so large that the server stores it outside the
/// page as an overflow value, whatever the page size is.
fn payload(number: usize) -> String {
    let repeats = if number.is_multiple_of(11) { 250 + number % 300 } else { 1 + number % 3 };
    format!("{number}:").repeat(repeats)
}

/// Returns the number of a job after checking that its contents are intact.
fn job_number(job: &str) -> anyhow::Result<usize> {
    let number = job.split(':').next().and_then(|number| number.parse().ok());
    number
        .filter(|&number| payload(number) == job)
        .with_context(|| format!("corrupt job {job:.80}"))
}

/// The scores are scattered and often equal, so that insertions hit the whole sorted set.
const fn score(number: usize) -> usize {
    number * 7_919 % 1_009
}

/// Returns the element that records a job in the collection of this type.
fn result(kind: RedisType, number: usize) -> ElementPair {
    match kind {
        RedisType::SortedSet => (payload(number), score(number).to_string()),
        RedisType::Hash => (number.to_string(), payload(number)),
        RedisType::List | RedisType::Set | RedisType::Stream => (number.to_string(), String::new()),
    }
}
