//! Sends small requests during another load, to show what that load costs other clients.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow};

use super::{
    generator::{LoadSample, RunLimit, run},
    spec::LoadSpec,
};

/// Runs each probe on its own thread until `work` returns, and adds its latencies to its total.
pub(crate) fn with_probes<T>(
    port: u16,
    probes: [LoadSpec; 2],
    totals: &mut [LoadSample; 2],
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let start =
            |mut probe| scope.spawn(move || run(&mut probe, &[port], RunLimit::Flag(is_done)));
        let threads = probes.map(start);
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        let result = result?;
        for (thread, total) in threads.into_iter().zip(totals) {
            let sample = thread.join().map_err(|_| anyhow!("a probe panicked"))??;
            total.latencies_us.add(sample.latencies_us)?;
        }
        Ok(result)
    })
}
