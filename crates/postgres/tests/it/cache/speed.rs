//! A manual benchmark of the cached reads per second that one node serves in-process. Run it with:
//!
//! ```sh
//! cargo test --release -p kvstore-postgres --locked --test it -- \
//!     --ignored --nocapture cached_reads_per_second
//! ```

use std::{
    io::Write as _,
    time::{Duration, Instant},
};

use kvstore_postgres::CacheTimes;

use super::{backing_store::MemoryBackingStore, node::CachedTestNode, redis::start};

const READERS: usize = 64;
const KEYS: usize = 1_000;
const DURATION: Duration = Duration::from_secs(5);

async fn measure(url: &str) -> f64 {
    let backing_store = MemoryBackingStore::new();
    let node = CachedTestNode::start_with_times(&backing_store, url, CacheTimes::default());
    node.wait_for_state("on").await;
    for number in 0..KEYS {
        node.put(&format!("k{number}"), &"v".repeat(200)).await;
        node.warm(&backing_store, &format!("k{number}")).await;
    }
    let started = Instant::now();
    let readers: Vec<_> = (0..READERS)
        .map(|reader| {
            let node = node.clone();
            tokio::spawn(async move {
                let mut reads = 0_usize;
                while started.elapsed() < DURATION {
                    node.get(&format!("k{}", (reader * 31 + reads) % KEYS))
                        .await
                        .expect("an entry");
                    reads += 1;
                }
                reads
            })
        })
        .collect();
    let mut reads = 0;
    for reader in readers {
        reads += reader.await.expect("a reader");
    }
    reads as f64 / started.elapsed().as_secs_f64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "manual benchmark"]
async fn cached_reads_per_second() {
    let redis = start(&[]);
    let port = redis.port().to_string();
    let benchmark = std::process::Command::new("redis-benchmark")
        .args([
            "-p",
            &port,
            "-t",
            "get",
            "-n",
            "500000",
            "-c",
            "64",
            "-d",
            "200",
            "-r",
            "1000",
            "--threads",
            "1",
            "--csv",
        ])
        .output()
        .expect("redis-benchmark runs");
    let mut report = String::from_utf8_lossy(&benchmark.stdout).into_owned();
    report += &format!("kvstore: {:.0} reads/s\n", measure(&redis.url()).await);
    std::io::stderr().write_all(report.as_bytes()).expect("stderr should be writable");
}
