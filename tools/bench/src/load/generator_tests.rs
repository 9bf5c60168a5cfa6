//! Tests for the load generator, using a mock server that responds immediately, stalls once, or
//! returns errors.

use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use axum::{Router, routing::get};
use hdrhistogram::Histogram;
use tokio::net::TcpListener;

use super::{
    KeyDistribution, Latencies, LoadOperation, LoadPacing, LoadSpec, LoadTarget, RunDeadline,
    ServerDialect, WorkloadSpec,
};

/// Starts a server that delays only response number `stalled`, by `stall`.
async fn serve(stalled: usize, stall: Duration) -> u16 {
    let count = Arc::new(AtomicUsize::new(0));
    let handler = move || {
        let count = Arc::clone(&count);
        async move {
            if count.fetch_add(1, Ordering::SeqCst) == stalled {
                tokio::time::sleep(stall).await;
            }
            "fine"
        }
    };
    serve_router(Router::new().route("/{*path}", get(handler.clone()).put(handler))).await
}

async fn serve_router(router: Router) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, router).await });
    port
}

fn load(port: u16, operation: LoadOperation, connections: usize, pace: LoadPacing) -> LoadSpec {
    let server = LoadTarget { port, pid: std::process::id(), dialect: ServerDialect::Kvstore };
    LoadSpec {
        server,
        workload: WorkloadSpec { operation, keys: KeyDistribution::Uniform(100), value_bytes: 100 },
        connections,
        pace,
    }
}

async fn run(port: u16, per_second: f64, limit: Duration) -> Result<Latencies> {
    load(port, LoadOperation::Get, 1, LoadPacing::Open(per_second)).run_for(limit).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stall_is_charged_to_every_delayed_request() {
    let stall = Duration::from_millis(800);
    let port = serve(100, stall).await;
    let results = run(port, 200.0, Duration::from_secs(2)).await.unwrap();

    assert_eq!(
        (results.reads.len(), results.writes.len()),
        (400, 0),
        "every scheduled request should be sent"
    );
    let over = |histogram: &Histogram<u64>| histogram.len() - histogram.count_between(0, 400_000);
    // At 200 requests per second, an 800 ms stall delays 160 requests, half of them by more than
    // 400 ms.
    assert!(
        over(&results.reads) >= 70,
        "only {} of 400 latencies include the stall",
        over(&results.reads)
    );
    assert_eq!(
        results.service_time.count_between(790_000, 100_000_000),
        1,
        "only one request should have the stall in its service time"
    );
    let sample = results.sample().unwrap();
    assert!(sample.p90_us.unwrap() >= 300_000.0, "{sample:?}");
    assert!((sample.per_second - 200.0).abs() < 3.0, "{sample:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_loop_keeps_its_rate_and_stops_on_request() {
    let port = serve(usize::MAX, Duration::ZERO).await;
    let stop = RunDeadline::after(Duration::from_secs(60));
    let load = load(port, LoadOperation::Get, 4, LoadPacing::Open(500.0));
    let started = Instant::now();
    let stopper = async {
        tokio::time::sleep(Duration::from_millis(600)).await;
        stop.stop_now();
    };
    let (results, ()) = tokio::join!(load.run(stop.clone()), stopper);
    let sent = results.unwrap().reads.len();
    assert!(started.elapsed() < Duration::from_secs(20), "took {:?}", started.elapsed());
    assert!(sent >= 295, "only {sent} requests were sent in 600 ms at 500 per second");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_loop_records_latencies_and_cpu_usage() {
    let port = serve(usize::MAX, Duration::ZERO).await;
    let load = load(port, LoadOperation::Mix { reads_percent: 50 }, 8, LoadPacing::Closed);
    let results = load.run_for(Duration::from_millis(500)).await.unwrap();
    let (reads, writes) = (results.reads.len(), results.writes.len());
    assert!(reads > 100 && writes > 100, "{reads} reads and {writes} writes");
    let sample = results.sample().unwrap();
    assert_eq!(sample.requests, reads + writes);
    assert!(
        sample.p50_us <= sample.p99_us && sample.p99_us <= sample.p999_us.unwrap(),
        "{sample:?}"
    );
    assert!(sample.usage.unwrap().generator_cores > 0.0, "{sample:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closed_loop_is_extended_if_a_stall_outlasts_the_run() {
    let stall = Duration::from_millis(300);
    let port = serve(0, stall).await;
    let results = load(port, LoadOperation::Get, 1, LoadPacing::Closed)
        .run_for(Duration::from_millis(50))
        .await
        .unwrap();
    assert!(
        results.seconds >= 0.6,
        "the run should last twice as long as the stall, but took {} s",
        results.seconds
    );
    assert!(results.reads.len() > 10, "only {} reads completed", results.reads.len());
    assert!(
        results.reads.max() >= 290_000,
        "the maximum latency should include the stall, but is {} us",
        results.reads.max()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn error_response_fails_the_run() {
    let port = serve_router(Router::new()).await;
    let error = run(port, 100.0, Duration::from_millis(100))
        .await
        .err()
        .expect("a 404 should fail the run")
        .to_string();
    assert!(error.contains("404"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_larger_than_the_socket_buffer_are_sent_completely() {
    let handler = |body: bytes::Bytes| async move {
        let items: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(items["items"].as_array().expect("items").len(), 500);
        "x".repeat(3_000_000)
    };
    let router = Router::new()
        .route("/{*path}", axum::routing::post(handler))
        .layer(axum::extract::DefaultBodyLimit::disable());
    let port = serve_router(router).await;
    let batch = LoadOperation::Batch { items: 500, response: super::BatchResponseMode::Entries };
    let mut load = load(port, batch, 2, LoadPacing::Open(20.0));
    load.workload =
        WorkloadSpec { value_bytes: 8_000, keys: KeyDistribution::Uniform(1_000), ..load.workload };
    let results = load.run_for(Duration::from_millis(500)).await.unwrap();
    assert_eq!(results.writes.len(), 10);
}
