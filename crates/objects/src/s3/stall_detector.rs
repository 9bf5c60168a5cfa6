//! Decides when a request to object storage has made no progress for too long, for `transport.rs`.
//!
//! An upload only shows progress when the connection accepts another chunk. On a slow connection,
//! the accepted chunks can then wait in network buffers for minutes without any visible progress.
//! The timeout therefore includes the time that those buffers need to drain at the slowest supported
//! rate. For example, 512 KiB at 3,000 bytes per second adds 174 seconds to the timeout of 30
//! seconds. The request fails earlier if the server does not respond to a separate `HEAD` probe.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

/// The maximum time without progress, both before and during a response.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest supported upload rate. It is roughly the rate that each upload gets when three
/// uploads share a 10 kB/s connection.
const BYTES_PER_SECOND_MIN: u64 = 3_000;
/// The initial estimate of how many sent bytes may still be waiting in network buffers. The
/// estimate doubles after each timeout against a server that still responds to other requests.
const BUFFERED_BYTES_MIN: u64 = 512 << 10;

#[derive(Debug)]
pub(super) struct StallDetector {
    /// The client for probes.
    client: reqwest::Client,
    /// The current estimate of how many sent bytes may still be waiting in network buffers.
    buffered_bytes: AtomicU64,
}

impl StallDetector {
    pub(super) const fn new(client: reqwest::Client) -> Self {
        Self { client, buffered_bytes: AtomicU64::new(BUFFERED_BYTES_MIN) }
    }

    /// Completes when a request to `origin` with a body of `length` bytes has not signaled `progress`
    /// for too long. Returns the time since the last progress.
    pub(super) async fn wait_for_stall(
        &self,
        progress: &Notify,
        length: u64,
        origin: &str,
    ) -> Duration {
        let buffered = length.min(self.buffered_bytes.load(Ordering::Relaxed));
        loop {
            tokio::select! {
                waited = self.wait_until_timeout(buffered, origin) => return waited,
                // Each progress restarts the timeout.
                () = progress.notified() => {}
            }
        }
    }

    /// Waits for `PROGRESS_TIMEOUT`, and then for the `buffered` bytes to drain as long as the server
    /// responds to probes. Returns how long it waited.
    async fn wait_until_timeout(&self, buffered: u64, origin: &str) -> Duration {
        let drain_time = Duration::from_secs(buffered / BYTES_PER_SECOND_MIN);

        sleep(PROGRESS_TIMEOUT).await;
        let mut waited = PROGRESS_TIMEOUT;
        while waited < PROGRESS_TIMEOUT + drain_time {
            let period_end = sleep(PROGRESS_TIMEOUT);
            let is_alive = self.responds_to_probe(origin).await;
            period_end.await;

            waited += PROGRESS_TIMEOUT;
            if !is_alive {
                return waited;
            }
        }

        // No probe has failed, so the estimate may have been too low. Give the next request more time.
        self.buffered_bytes.fetch_max(buffered * 2, Ordering::Relaxed);
        waited
    }

    async fn responds_to_probe(&self, origin: &str) -> bool {
        let response = timeout(PROGRESS_TIMEOUT, self.client.head(origin).send()).await;
        matches!(response, Ok(Ok(_)))
    }

    /// Resets the estimate if a large upload has finished quickly, because the connection is then no
    /// longer slow.
    pub(super) fn record_finished(&self, length: u64, duration: Duration) {
        if length > BUFFERED_BYTES_MIN && duration < PROGRESS_TIMEOUT {
            self.buffered_bytes.store(BUFFERED_BYTES_MIN, Ordering::Relaxed);
        }
    }
}
