//! Measures what the change feed costs writers, and how soon a watcher sees a change.

use std::{
    io::{BufRead, ErrorKind},
    time::Instant,
};

use anyhow::{Context, Result, anyhow, ensure};
use kvstore_testkit::WAIT_TIMEOUT;

use crate::{
    bench::{Bench, output_of},
    interrupt,
    load::{self, BASE, Dialect, KeyWorkload, LoadSample, LoadSpec, RunLimit, WireProtocol},
    report::{self, figure},
    rounds::Contender,
    servers::{BenchServer, http, kvstore},
};

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let server = kvstore::single(bench, &[])?;
    server.fill(keys, 100)?;
    server.turn(|| delay(bench, &server, 1_000.0))?;
    server.turn(|| many_watchers(bench, &server, keys))?;
    report::paragraph("### Change feed on PostgreSQL");
    on_postgres(bench, keys)
}

fn many_watchers(bench: &Bench, server: &BenchServer, keys: u64) -> Result<()> {
    let port = server.port(WireProtocol::Http)?;
    let mut load = Dialect::Rest.load(KeyWorkload::Put, keys, 100)?;
    let unwatched = server.contender(Dialect::Rest.load(KeyWorkload::Put, keys, 100)?);
    // A prefix without the last two digits covers 100 keys.
    let prefixes = keys / 100;
    let watched: Contender = Box::new(move |time| {
        let watch = |number| http::watch(port, &format!("key:{number:010}"));
        let watchers = (0..prefixes).map(watch).collect::<Result<Vec<_>>>()?;
        let sample = server.run(&mut load, RunLimit::Time(time))?;
        // The events of one round fit into the sockets' buffers.
        for mut watcher in watchers {
            watcher.get_ref().set_nonblocking(true)?;
            let end = std::io::copy(&mut watcher, &mut std::io::sink());
            let is_open = end.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
            ensure!(is_open, "a watcher was disconnected");
        }
        // Closing the watchers must not count against the round without them.
        interrupt::sleep(time / 2)?;
        Ok(sample)
    });
    report::paragraph(format!(
        "With {} watchers on different prefixes, PUT runs at {:.2} of its rate without watchers.",
        figure(prefixes as f64),
        bench.compare([watched, unwatched])?.ratio(1)
    ));
    Ok(())
}

fn on_postgres(bench: &Bench, keys: u64) -> Result<()> {
    let postgres = kvstore::database_server()?;
    let start = |changes: &str| -> Result<BenchServer> {
        let url = postgres.create_database()?;
        let mut migrate = kvstore::configure(bench, &[])?.command().into_std();
        migrate.args(["migrate", "--storage", "postgres", "--database-url", &url]);
        output_of(migrate.args(["--changes", changes]))?;
        // With a short log, the rounds pay for trimming it, as a long-running store does.
        let nodes = kvstore::on_postgres(bench, &url, 2, &[("KVSTORE_CHANGES_KEPT_MB", "1")])?;
        nodes.fill(keys, 100)?;
        postgres.sql(&url, "VACUUM ANALYZE kv")?;
        Ok(nodes)
    };
    let on = start("on")?;
    let off = start("off")?;
    report::table("Workload | Feed on | Feed off | On ÷ off");
    // The keys in flight are distinct, because retries after conflicts would hide the feed's cost.
    let set = LoadSpec::redis(format!("SET key:<each:{keys}:12> <text:100>"))?;
    let pipelined = set.clone().connections(8).pipeline(bench.count(500).try_into()?);
    for (name, load) in [
        ("SET, 32 connections", set.connections(32)),
        ("SET, 8 connections with pipelines of 500", pipelined),
    ] {
        postgres.sql("postgres", "CHECKPOINT")?;
        bench.compare([on.contender(load.clone()), off.contender(load)])?.print(name);
    }
    drop([on, off]);
    delay(bench, &kvstore::on_postgres(bench, &postgres.create_database()?, 2, &[])?, 200.0)
}

/// Writes to the first node and watches the last one. Each key contains the time of its request.
fn delay(bench: &Bench, server: &BenchServer, rate: f64) -> Result<()> {
    let time = bench.round_time * 2 * bench.rounds.into();
    let count = (rate * time.as_secs_f64()).ceil() as u64;
    let port = server.port(WireProtocol::Http)?;
    let last_port = server.ports(WireProtocol::Http)?.pop().unwrap_or(port);
    let mut events = http::watch(last_port, "sent-")?.lines();
    let watcher = std::thread::spawn(move || {
        let mut delays = LoadSample::with_rate(rate)?;
        let deadline = Instant::now() + time + WAIT_TIMEOUT;
        while delays.latencies_us.len() < count {
            interrupt::check()?;
            ensure!(Instant::now() < deadline, "the watcher did not receive every change");
            let line = events.next().context("the change feed ended")??;
            for rest in line.split("\"sent-").skip(1) {
                let sent: u64 = rest.split('-').next().unwrap_or_default().parse()?;
                delays.latencies_us.record(load::now_micros() - sent)?;
            }
        }
        Ok(delays)
    });
    let put = format!(r#"PUT {BASE}/kv/sent-<now>-<each:{count}>/ {{"value":"<text:100>"}}"#);
    let mut writes = LoadSpec::new(WireProtocol::Http, &[put])?.fixed_rate(rate);
    load::run(&mut writes, &[port], RunLimit::Count(count))?;
    let delays = watcher.join().map_err(|_| anyhow!("the watcher panicked"))??;
    report::paragraph(format!(
        "At {} writes per second, a change reaches a watcher in {:.1} ms at p50 and {:.1} ms at p99.",
        figure(rate),
        delays.latency_ms(50.0),
        delays.latency_ms(99.0)
    ));
    Ok(())
}
