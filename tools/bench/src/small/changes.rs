//! The change feed: the time from a write to a listener, and what 1,000 listeners take from writes.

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

use super::{bench::Bench, closed_loops::plan, servers::loaded};
use crate::{
    http::Http,
    kvstore::Kvstore,
    load::{Keys, Load, Operation, Pace},
    progress::progress,
    report::{Report, median},
    targets,
    workload::{BASE, key, key_path, keys},
};

const WRITERS: u64 = 20;
/// Of each writer: together they write 1,000 times a second.
const EVERY: Duration = Duration::from_millis(20);
const LISTENERS: u64 = 1_000;
const CONNECTIONS: usize = 64;

#[derive(Deserialize)]
struct Changes {
    changes: Vec<Change>,
    next_cursor: String,
}

#[derive(Deserialize)]
struct Change {
    value: String,
}

pub(super) async fn measure(bench: &Bench<'_>, report: &mut Report) -> Result<()> {
    let server = loaded(bench.setup()).await?;
    one_listener(bench, &server, report).await?;
    many_listeners(bench, &server, report).await?;
    server.stop().await
}

async fn one_listener(bench: &Bench<'_>, server: &Kvstore, report: &mut Report) -> Result<()> {
    progress!("from a PUT to a listener");
    let (begun, time) = (Instant::now(), bench.schedule.time * 2);
    let (mut listener, mut latencies) = (server.connect().await?, Histogram::<u64>::new(3)?);
    let mut cursor = listener.get_json::<Changes>(&format!("{BASE}/changes/")).await?.next_cursor;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(server.connect().await?, writer, begun, time));
    }
    while begun.elapsed() < time {
        let page: Changes =
            listener.get_json(&format!("{BASE}/changes/?wait=5&cursor={cursor}")).await?;
        let now = micros(begun);
        for change in page.changes {
            latencies.record(
                now.saturating_sub(change.value.parse().context("a value is not a time")?),
            )?;
        }
        cursor = page.next_cursor;
    }
    while let Some(written) = writers.join_next().await {
        written??;
    }
    let [p50, p99] = [0.5, 0.99].map(|share| latencies.value_at_quantile(share) as f64 / 1_000.0);
    let rate = latencies.len() as f64 / time.as_secs_f64();
    report.judge(
        targets::LISTENER,
        p99,
        format!("p50 {p50:.2} ms; {rate:.0} changes a second, by long polling"),
    );
    Ok(())
}

/// Puts the time at which it is sent, again and again.
async fn write(mut http: Http, writer: u64, begun: Instant, time: Duration) -> Result<()> {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    while begun.elapsed() < time {
        ticks.tick().await;
        let body = Bytes::from(format!(r#"{{"value":"{}"}}"#, micros(begun)));
        let request = http.request(Method::PUT, &key_path(writer), body)?;
        let answer = http.send(request).await?;
        ensure!(answer.status.is_success(), "a PUT answered {answer:?}");
    }
    Ok(())
}

fn micros(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX)
}

async fn many_listeners(bench: &Bench<'_>, server: &Kvstore, report: &mut Report) -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let load = Load {
        server: server.server(),
        plan: plan(Operation::Put, Keys::Uniform(keys())),
        connections: CONNECTIONS,
        pace: Pace::Closed,
    };
    let (mut ratios, mut rates) = (Vec::new(), Vec::new());
    for round in 1..=bench.schedule.rounds {
        progress!("durable PUT without listeners and beside {LISTENERS}, round {round}");
        let alone = load.run_for(bench.schedule.time).await?.sample()?.per_second;
        let mut listeners = listen(server.port).await?;
        let beside = load.run_for(bench.schedule.time).await?.sample()?.per_second;
        ensure!(listeners.try_join_next().is_none(), "a listener was cut off");
        ratios.push(beside / alone);
        rates.push(beside);
    }
    report.judge(
        targets::LISTENERS,
        median(&ratios),
        format!("{:.0} PUT a second beside them; each change is for one", median(&rates)),
    );
    Ok(())
}

/// Listeners to whom, together, all keys belong.
async fn listen(port: u16) -> Result<JoinSet<()>> {
    let mut listeners = JoinSet::new();
    for number in 0..LISTENERS {
        let last = key(number * (keys() / LISTENERS));
        // The numbers of a hundred keys differ in their last two digits.
        let prefix = last.get(..last.len() - 2).unwrap_or_default();
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        let head = format!(
            "GET {BASE}/changes/?prefix={prefix} HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: text/event-stream\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).await?;
        let mut start = [0; 12];
        stream.read_exact(&mut start).await?;
        ensure!(start == *b"HTTP/1.1 200", "a listener was refused");
        listeners.spawn(async move {
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        });
    }
    Ok(listeners)
}
