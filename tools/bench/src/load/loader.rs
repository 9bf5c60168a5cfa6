//! Bulk-loads a kvstore server through its batch API, using several connections.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode};
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::{
    http::HttpClient,
    progress::progress,
    workload::{BASE, batch_body, scattered},
};

/// The delay before retrying after a 503.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const REPORT_EVERY: u64 = 1_000_000;

/// The parameters of a bulk load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BulkLoader {
    pub(crate) port: u16,
    pub(crate) entries: u64,
    pub(crate) value_bytes: usize,
    pub(crate) batch_size: u64,
    pub(crate) connections: usize,
    pub(crate) timeout: Duration,
}

#[derive(Debug, Deserialize)]
struct BatchSummary {
    count: u64,
}

impl BulkLoader {
    /// Writes every entry once, in scattered key order, and returns the elapsed time.
    pub(crate) async fn run(self) -> Result<Duration> {
        let started = Instant::now();
        let next = Arc::new(AtomicU64::new(0));
        let mut workers = JoinSet::new();
        for _ in 0..self.connections {
            workers.spawn(self.run_worker(Arc::clone(&next)));
        }
        let all = async {
            while let Some(result) = workers.join_next().await {
                result??;
            }
            Ok::<(), anyhow::Error>(())
        };
        tokio::time::timeout(self.timeout, all)
            .await
            .with_context(|| format!("loading took more than {:?}", self.timeout))??;
        Ok(started.elapsed())
    }

    async fn run_worker(self, next: Arc<AtomicU64>) -> Result<()> {
        let mut http = HttpClient::connect(self.port).await?;
        loop {
            let from = next.fetch_add(self.batch_size, Ordering::Relaxed);
            if from >= self.entries {
                return Ok(());
            }
            let to = self.entries.min(from + self.batch_size);
            if to / REPORT_EVERY > from / REPORT_EVERY {
                progress!("{to} entries");
            }
            let body = batch_body(
                (from..to).map(|position| scattered(position, self.entries)),
                self.value_bytes,
            );
            post(&mut http, Bytes::from(body), to - from).await?;
        }
    }
}

/// Posts a batch and retries it after a 503. That status guarantees that the batch was not applied.
async fn post(http: &mut HttpClient, body: Bytes, items: u64) -> Result<()> {
    loop {
        let mut request = http.request(Method::POST, &format!("{BASE}/kv/batch/"), body.clone())?;
        request.headers_mut().insert("prefer", HeaderValue::from_static("return=minimal"));
        let response = http.send(request).await?;
        if response.status == StatusCode::SERVICE_UNAVAILABLE {
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        let result: BatchSummary = response.json()?;
        ensure!(
            result.count == items,
            "a batch of {items} items reported a count of {}",
            result.count
        );
        return Ok(());
    }
}
