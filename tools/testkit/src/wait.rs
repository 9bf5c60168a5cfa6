//! Helpers for polling a condition with a timeout and for finding free ports.

use std::{
    net::{Ipv4Addr, TcpListener},
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

/// The minimum and maximum interval between two checks of a condition.
const POLL_MIN: Duration = Duration::from_millis(5);
const POLL_MAX: Duration = Duration::from_millis(200);

/// Polls a condition until it is true.
///
/// # Errors
/// Returns an error if the condition is not met within `limit`, or if checking it fails.
pub fn wait_until(
    what: &str,
    limit: Duration,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let deadline = Instant::now() + limit;
    loop {
        let started = Instant::now();
        if condition()? {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("timed out after {limit:?} waiting for: {what}");
        }
        // A check may be expensive, for example if it starts a process, so leave most of the CPU
        // time to the awaited work.
        std::thread::park_timeout((started.elapsed() * 4).clamp(POLL_MIN, POLL_MAX));
    }
}

/// Sleeps briefly between two checks of a condition.
pub async fn pause() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// The ports for test servers, which are below Linux's ephemeral range. If a server used an
/// ephemeral port, a client that keeps retrying while the server is down could get the same port as
/// its source port. The client would then connect to itself and occupy the server's port.
const PORTS: std::ops::Range<u16> = 15_000..32_000;

/// Returns a loopback port that is currently free. Because it is not an ephemeral port, it stays
/// free while its server is down.
///
/// # Errors
/// Returns an error if all ports are in use.
pub fn free_port() -> Result<u16> {
    free_ports(1)
}

/// Returns the first of `count` consecutive free ports.
///
/// # Errors
/// Returns an error if there is no such range.
pub fn free_ports(count: u16) -> Result<u16> {
    static ALLOCATED: AtomicU32 = AtomicU32::new(0);
    // Start at an offset derived from the process ID, so that concurrent processes are unlikely to
    // collide.
    let start_offset = std::process::id().wrapping_mul(193);
    for _ in PORTS {
        let offset = start_offset
            .wrapping_add(ALLOCATED.fetch_add(u32::from(count), Ordering::Relaxed))
            % u32::from(PORTS.end - PORTS.start);
        let first = PORTS.start + u16::try_from(offset)?;
        if first + count <= PORTS.end
            && (first..first + count)
                .all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
        {
            return Ok(first);
        }
    }
    bail!("found no {count} consecutive free ports between {} and {}", PORTS.start, PORTS.end)
}
