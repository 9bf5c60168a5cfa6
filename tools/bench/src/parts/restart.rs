//! Measures the memory use of an idle server, and the time from a crash until it serves again.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::{bench::Bench, interrupt, report, results::Cell, servers::kvstore};

const VALUE_BYTES: u64 = 100;
/// The keys and values of this many entries add up to 64 MiB.
const ENTRIES_BEFORE_CRASH: u64 = (64 << 20) / (16 + VALUE_BYTES);

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let launch = kvstore::configure(bench, &[])?;
    let mut server = kvstore::start([launch.clone()])?;
    interrupt::sleep(bench.round_time / 2)?;
    report::table("Measure | Result");
    bench.row("Memory of an empty, idle server (MiB)", [Cell::Range(vec![server.memory_mib()?])]);
    let mut seconds = Vec::new();
    for _ in 0..bench.rounds {
        server.fill(bench.count(ENTRIES_BEFORE_CRASH), VALUE_BYTES)?;
        let last: u64 = server.call("INCR last")?;
        drop(server);
        let started = Instant::now();
        server = kvstore::start([launch.clone()])?;
        ensure!(server.call::<u64>("GET last")? == last, "the restart lost the last write");
        seconds.push(started.elapsed().as_secs_f64());
    }
    bench.row("Restart after 64 MiB of writes and `kill -9` (s)", [Cell::Range(seconds)]);
    Ok(())
}
