//! Grows a large store from one node to three, over slow connections and under write load.
//!
//! The test takes several minutes and needs 10 GB of disk space, so it is ignored by default. Run
//! it with `make test-cluster`.

#![expect(clippy::print_stdout, reason = "the test prints its measurements")]

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use crate::{
    cluster::stalls::log_mib,
    support::{
        cluster_nodes::TestCluster,
        noise::noise,
        running::{ServerProcess, eventually, put, text},
    },
};

const DATA_MB: u64 = 2_000;
const LINK_BYTES_PER_SECOND: u32 = 20_000_000;
const WRITES_PER_SECOND: u32 = 10;
const WRITE_BYTES: usize = 500_000;
const PAUSE_MAX: Duration = Duration::from_secs(5);
const GROWTH_TIMEOUT: Duration = Duration::from_secs(20 * 60);

#[expect(clippy::disallowed_methods, reason = "sleeping is how the rate is limited")]
fn sleep_until(deadline: Instant) {
    std::thread::sleep(deadline.saturating_duration_since(Instant::now()));
}

/// Starts a proxy for `node` and returns its loopback address. All connections share one bandwidth
/// limit toward the node.
fn slow_link_to(node: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, link_idle_at) = (
        listener.local_addr().expect("an address").to_string(),
        Arc::new(Mutex::new(Instant::now())),
    );
    std::thread::spawn(move || {
        for (inbound, outbound) in listener
            .incoming()
            .flatten()
            .filter_map(|inbound| Some((inbound, TcpStream::connect(&node).ok()?)))
        {
            let (back_from, back_to) =
                (outbound.try_clone().expect("a handle"), inbound.try_clone().expect("a handle"));
            let link_idle_at = Arc::clone(&link_idle_at);
            std::thread::spawn(move || forward(inbound, outbound, Some(&link_idle_at)));
            std::thread::spawn(move || forward(back_from, back_to, None));
        }
    });
    address
}

fn forward(
    mut from: TcpStream,
    mut to: TcpStream,
    link_idle_at: Option<&Mutex<Instant>>,
) -> io::Result<()> {
    to.set_nodelay(true)?;
    let mut buffer = vec![0; 256 << 10];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        if let Some(link_idle_at) = link_idle_at {
            let mut link_idle_at = link_idle_at.lock().expect("no panic");
            *link_idle_at = Instant::now().max(*link_idle_at)
                + Duration::from_secs(read as u64) / LINK_BYTES_PER_SECOND;
            let arrival = *link_idle_at;
            drop(link_idle_at);
            sleep_until(arrival);
        }
        to.write_all(buffer.split_at(read).0)?;
    }
    to.shutdown(Shutdown::Both)
}

#[test]
#[ignore = "it takes minutes"]
fn single_node_with_2_gb_grows_to_three_under_write_load() {
    let (nodes, noise) = (TestCluster::with_failovers(3), noise(1, 1_000_000));
    let single = ServerProcess::start(&nodes.data(0), &[]);
    for number in 0..DATA_MB {
        eventually("a value is stored", || {
            put(
                single.url.trim_start_matches("http://"),
                &format!("cold-{number}"),
                &noise,
                GROWTH_TIMEOUT,
            )
        });
    }
    single.stop();
    nodes.run_offline("init", 0, 0);
    let all = [nodes.address(0), slow_link_to(nodes.address(1)), slow_link_to(nodes.address(2))]
        .join(",");
    let start = |node| {
        let mut command = nodes.command(node, &[]);
        command.env("REPLICA_NODES", &all);
        ServerProcess::start_command(command)
    };
    let first = start(0);
    eventually("the first node serves", || put(&nodes.address(0), "first", b"1", PAUSE_MAX));
    let (others, started) = ([start(1), start(2)], Instant::now());
    let (mut grown_after, mut last_write, mut longest_pause, mut log_peak, mut written) =
        (None, started, Duration::ZERO, 0, 0);
    // The writes continue for a while after the new nodes have become voters.
    for iteration in (0..).take_while(|_| started.elapsed() < GROWTH_TIMEOUT) {
        sleep_until(started + Duration::from_secs(iteration) / WRITES_PER_SECOND);
        if put(
            &nodes.address(0),
            &format!("hot-{}", iteration % 100),
            &noise[..WRITE_BYTES],
            PAUSE_MAX,
        ) {
            (longest_pause, last_write, written) =
                (longest_pause.max(last_write.elapsed()), Instant::now(), written + WRITE_BYTES);
        }
        if iteration % 20 == 0 {
            log_peak = log_mib(&nodes.data(0)).max(log_peak);
            let status = text(&first.client(&["cluster", "status"], b"").stdout);
            grown_after = grown_after
                .or((status.matches("\tfollower").count() == 2).then(|| started.elapsed()));
        }
        if grown_after.is_some_and(|grown_after| started.elapsed() > grown_after + 4 * PAUSE_MAX) {
            break;
        }
    }
    let (pause, snapshots) = (
        longest_pause.max(last_write.elapsed()),
        first.log().matches("sending a snapshot to a node").count(),
    );
    let rate = written as f64 / 1e6 / started.elapsed().as_secs_f64();
    println!(
        "three voters after {grown_after:.0?}; {snapshots} snapshots sent; {rate:.1} MB/s of \
         writes, longest pause {pause:.1?}; peak log size {log_peak} MiB"
    );
    assert!(grown_after.is_some() && pause < PAUSE_MAX && snapshots == 2, "{}", first.log());
    for node in &others {
        eventually("a new node has the last value", || {
            node.client(&["get", &format!("cold-{}", DATA_MB - 1)], b"").stdout == noise
        });
    }
}
