//! Measures how soon a watcher sees a change.

use std::{io::BufRead, time::Instant};

use anyhow::{Context, Result, anyhow, ensure};
use kvstore_testkit::WAIT_TIMEOUT;

use crate::{
    bench::Bench,
    interrupt,
    load::{self, BASE, LoadSample, LoadSpec, RunLimit, WireProtocol},
    report::{self, figure},
    results::Cell,
    servers::{BenchServer, http, kvstore},
};

pub(super) fn measure(bench: &Bench) -> Result<()> {
    report::table("Deployment | Writes/s | p50 (ms) | p99 (ms)");
    delay(bench, "Single node", &kvstore::start([kvstore::configure(bench, &[])?])?, 1_000.0)?;
    let postgres = kvstore::database_server()?;
    let nodes = kvstore::on_postgres(bench, &postgres.create_database()?, 2, &[])?;
    delay(bench, "Two nodes on PostgreSQL", &nodes, 200.0)
}

/// Writes to the first node and watches the last one. Each key contains the time of its request.
fn delay(bench: &Bench, name: &str, server: &BenchServer, rate: f64) -> Result<()> {
    let time = bench.round_time * bench.rounds.into();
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
    let cells = [50.0, 99.0].map(|share| Cell::Range(vec![delays.latency_ms(share)]));
    bench.row(&format!("{name} | {}", figure(rate)), cells);
    Ok(())
}
