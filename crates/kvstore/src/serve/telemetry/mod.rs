//! Sets up the output and format of logs and metrics. Individual events and metrics are emitted by
//! the code that they describe.

mod logs;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use kvstore_storage::{Clock as _, SystemClock};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};

pub(crate) use self::logs::start_logs;
use crate::resources;

/// Latency buckets that range from a cache hit to a write on a slow disk.
const LATENCY_BUCKETS_SECONDS: &[f64] = &[
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 30.0,
];
/// Buckets for the number of batches in a commit group, up to the group size limit.
const GROUP_BUCKETS: &[f64] =
    &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1_024.0, 4_096.0];
/// Histograms buffer every sample until the periodic upkeep aggregates it, so this interval bounds
/// their memory use.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Installs the metrics recorder and returns the handle that renders `/metrics`.
pub(crate) fn start_metrics() -> anyhow::Result<PrometheusHandle> {
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), LATENCY_BUCKETS_SECONDS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_group_batches".into()), GROUP_BUCKETS)
        })
        .and_then(PrometheusBuilder::install_recorder)
        .context("failed to install the metrics recorder")?;

    kvstore_storage::describe_metrics();
    describe_process_metrics();

    let start_time = SystemClock::default().wall().whole_seconds();
    metrics::gauge!("process_start_time_seconds").set(start_time as f64);
    metrics::counter!("kvstore_log_lines_lost_total").absolute(0);
    metrics::gauge!("kvstore_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
    Ok(handle)
}

fn describe_process_metrics() {
    metrics::describe_gauge!(
        "process_resident_memory_bytes",
        metrics::Unit::Bytes,
        "Resident memory of the process."
    );
    metrics::describe_counter!(
        "kvstore_log_lines_lost_total",
        "Log lines dropped because stderr was no longer being read."
    );
    metrics::describe_gauge!(
        "kvstore_build_info",
        "Always 1. The label contains the server version."
    );
    metrics::describe_gauge!(
        "process_start_time_seconds",
        metrics::Unit::Seconds,
        "Unix time at which the process started."
    );
}

/// Runs the recorder's upkeep periodically to bound its memory use. Never returns.
pub(crate) async fn upkeep(handle: PrometheusHandle) {
    let mut tick = tokio::time::interval(UPKEEP_INTERVAL);
    loop {
        tick.tick().await;
        handle.run_upkeep();
    }
}

/// Returns the function that the API calls to render `/metrics`.
pub(crate) fn renderer(handle: PrometheusHandle) -> Arc<dyn Fn() -> String + Send + Sync> {
    let resident = metrics::gauge!("process_resident_memory_bytes");
    Arc::new(move || {
        if let Some(bytes) = resources::resident_bytes() {
            resident.set(bytes as f64);
        }
        handle.render()
    })
}
