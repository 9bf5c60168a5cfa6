//! Measures the change feed: the latency from a write to a watcher, and the effect of 1,000
//! watchers on write throughput.

use std::{
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hdrhistogram::Histogram;
use http::Method;
use rustix::process::{Resource, getrlimit, setrlimit};
use serde::Deserialize;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

use super::{bench::StandardBench, closed_loops::workload_spec, servers::start_loaded};
use crate::{
    figures,
    http::HttpClient,
    kvstore::Kvstore,
    load::{KeyDistribution, LoadOperation, LoadPacing, LoadSpec},
    progress::progress,
    report::{BenchReport, median},
    workload::{BASE, key, key_count, key_path},
};

const WRITERS: u64 = 20;
/// The interval between one writer's requests. Together, the writers send 1,000 per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const WATCHERS: u64 = 1_000;
const CONNECTIONS: usize = 64;

#[derive(Deserialize)]
struct PolledChanges {
    changes: Vec<PolledChange>,
    next_cursor: String,
}

#[derive(Deserialize)]
struct PolledChange {
    value: String,
}

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let server = start_loaded(bench.setup()).await?;
    one_watcher(bench, &server, report).await?;
    many_watchers(bench, &server, report).await?;
    server.stop().await
}

async fn one_watcher(
    bench: &StandardBench<'_>,
    server: &Kvstore,
    report: &mut BenchReport,
) -> Result<()> {
    progress!("latency from a PUT to a watcher");
    let (started_at, time) = (Instant::now(), bench.schedule.time * 2);
    let (mut watcher, mut latencies) = (server.connect().await?, Histogram::<u64>::new(3)?);
    let mut cursor =
        watcher.get_json::<PolledChanges>(&format!("{BASE}/changes/")).await?.next_cursor;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(server.connect().await?, writer, started_at, time));
    }
    while started_at.elapsed() < time {
        let page: PolledChanges =
            watcher.get_json(&format!("{BASE}/changes/?wait=5&cursor={cursor}")).await?;
        let now = micros(started_at);
        for change in page.changes {
            latencies.record(
                now.saturating_sub(change.value.parse().context("a value is not a timestamp")?),
            )?;
        }
        cursor = page.next_cursor;
    }
    while let Some(written) = writers.join_next().await {
        written??;
    }
    let [p50, p99] =
        [0.5, 0.99].map(|quantile| latencies.value_at_quantile(quantile) as f64 / 1_000.0);
    let rate = latencies.len() as f64 / time.as_secs_f64();
    report.record(
        figures::WATCH_LATENCY,
        p99,
        format!("p50 {p50:.2} ms; {rate:.0} changes per second, using long polling"),
    );
    Ok(())
}

/// Repeatedly writes a value that contains the time at which it was sent.
async fn write(
    mut http: HttpClient,
    writer: u64,
    started_at: Instant,
    time: Duration,
) -> Result<()> {
    let mut ticks = interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while started_at.elapsed() < time {
        ticks.tick().await;
        let body = Bytes::from(format!(r#"{{"value":"{}"}}"#, micros(started_at)));
        let request = http.request(Method::PUT, &key_path(writer), body)?;
        let response = http.send(request).await?;
        ensure!(response.status.is_success(), "a PUT returned {response:?}");
    }
    Ok(())
}

fn micros(started_at: Instant) -> u64 {
    u64::try_from(started_at.elapsed().as_micros()).unwrap_or(u64::MAX)
}

async fn many_watchers(
    bench: &StandardBench<'_>,
    server: &Kvstore,
    report: &mut BenchReport,
) -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let load = LoadSpec {
        server: server.load_target(),
        workload: workload_spec(LoadOperation::Put, KeyDistribution::Uniform(key_count())),
        connections: CONNECTIONS,
        pace: LoadPacing::Closed,
    };
    let (mut ratios, mut rates) = (Vec::new(), Vec::new());
    for round in 1..=bench.schedule.rounds {
        progress!("durable PUT with 0 and {WATCHERS} watchers, round {round}");
        let without_watchers = load.run_for(bench.schedule.time).await?.sample()?.per_second;
        let mut watchers = start_watchers(server.port).await?;
        let with_watchers = load.run_for(bench.schedule.time).await?.sample()?.per_second;
        ensure!(watchers.try_join_next().is_none(), "a watcher was disconnected");
        ratios.push(with_watchers / without_watchers);
        rates.push(with_watchers);
    }
    report.record(
        figures::MANY_WATCHERS,
        median(&ratios),
        format!(
            "{:.0} PUTs per second with watchers; each change goes to one watcher",
            median(&rates)
        ),
    );
    Ok(())
}

/// Starts watchers whose prefixes together cover all keys.
async fn start_watchers(port: u16) -> Result<JoinSet<()>> {
    let mut watchers = JoinSet::new();
    for number in 0..WATCHERS {
        let first_key = key(number * (key_count() / WATCHERS));
        // Dropping the last two digits gives a prefix that covers 100 keys.
        let prefix = first_key.get(..first_key.len() - 2).unwrap_or_default();
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        let request = format!(
            "GET {BASE}/changes/?prefix={prefix} HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: \
             text/event-stream\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await?;
        let mut start = [0; 12];
        stream.read_exact(&mut start).await?;
        ensure!(start == *b"HTTP/1.1 200", "a watcher was rejected");
        watchers.spawn(async move {
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        });
    }
    Ok(watchers)
}
