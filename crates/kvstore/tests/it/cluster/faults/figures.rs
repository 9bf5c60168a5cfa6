//! Measures the figures in `docs/reliability.md` for network latency, slow disks and leader
//! failures. These tests take minutes and depend on timing, so only `make test-cluster` runs them.

#![expect(clippy::print_stdout, reason = "the tests print their measurements")]

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use rustix::process::Signal;

use crate::{
    cluster::status::wait_until_healthy,
    support::{
        cluster_nodes::{ALL, TestCluster},
        running::{DEADLINE, put},
    },
};

fn terms(harness: &TestCluster) -> [u64; 3] {
    ALL.map(|node| harness.term(node))
}

#[test]
#[ignore = "it takes five minutes"]
fn round_trip_time_of_150_ms_causes_no_failures_or_elections() {
    let harness = TestCluster::with_three_nodes();
    harness.set_round_trip(150);
    let (before, started) = (terms(&harness), Instant::now());
    let client = |node| {
        let methods = ["PUT", "GET"]
            .into_iter()
            .cycle()
            .take_while(|_| started.elapsed() < Duration::from_secs(300));
        methods.map(|method| harness.request(node, method, "first")).collect::<Vec<_>>()
    };
    let codes = std::thread::scope(|scope| {
        ALL.map(|node| scope.spawn(move || client(node)))
            .map(|client| client.join().expect("no panic"))
    })
    .concat();
    let failed = codes.iter().filter(|code| **code >= 300).count();
    println!(
        "150 ms: {failed} of {} requests failed; terms {before:?}, then {:?}",
        codes.len(),
        terms(&harness)
    );
    assert_eq!((failed, terms(&harness)), (0, before));
}

#[test]
#[ignore = "it takes four minutes"]
fn writes_continue_with_sync_times_from_500_to_1500_ms() {
    let harness = TestCluster::with_three_nodes();
    let (before, started, random) =
        (terms(&harness), Instant::now(), BuildHasherDefault::<DefaultHasher>::new());
    let (mut last_write, mut longest_gap, mut written) = (started, Duration::ZERO, 0);
    for attempt in (0..).take_while(|_| started.elapsed() < Duration::from_secs(240)) {
        let period = started.elapsed().as_secs() / 5;
        ALL.into_iter().for_each(|node| {
            harness.slow_syncs(node, 500 + random.hash_one((node, period)) % 1_001)
        });
        if harness.request(attempt % 3, "PUT", "k") < 300 {
            (longest_gap, last_write, written) =
                (longest_gap.max(last_write.elapsed()), Instant::now(), written + 1);
        }
    }
    let longest_gap = longest_gap.max(last_write.elapsed());
    println!(
        "varying syncs: {written} writes, longest gap {longest_gap:.1?}; terms {before:?}, then \
         {:?}",
        terms(&harness)
    );
    assert!(longest_gap < Duration::from_secs(10));
}

#[test]
#[ignore = "it takes about five minutes"]
fn cluster_with_slow_syncs_recovers_from_a_full_restart() {
    for (sync_ms, timeout_ms, limit_seconds, restarts) in
        [(500, None, 15, 10), (2_000, Some(4_000), 60, 5)]
    {
        let mut harness = TestCluster::with_three_nodes();
        harness.set_election_timeout(timeout_ms);
        let mut restart = |_| {
            ALL.into_iter().for_each(|node| harness.kill(node));
            ALL.into_iter().for_each(|node| harness.slow_syncs(node, 0));
            // Keep the nodes disconnected and their syncs fast until all of them have started. They
            // start one after another, so slow syncs during startup would stagger their election
            // timers. That would make the election easier than after a simultaneous restart.
            harness.nodes.iter().for_each(|node| node.proxy.refuse());
            ALL.into_iter().for_each(|node| harness.start(node));
            ALL.into_iter().for_each(|node| harness.slow_syncs(node, sync_ms));
            harness.heal_network();
            let started = Instant::now();
            harness.put(0, "k");
            started.elapsed()
        };
        let mut times: Vec<_> = (0..restarts).map(&mut restart).collect();
        times.sort_unstable();
        println!(
            "restarts with syncs of {sync_ms} ms: the first write succeeded after {times:.1?}"
        );
        assert!(times.iter().all(|time| time.as_secs() < limit_seconds));
    }
}

/// Sends 20 writes per second to a follower while `fault` is applied to the leader, until a new
/// leader has accepted a write. Returns the longest gap between two successful writes and the
/// number of failed writes.
fn outage(
    harness: &mut TestCluster,
    fault: impl FnOnce(&mut TestCluster, usize),
) -> (Duration, usize) {
    let [leader, first, second] = harness.roles();
    let (address, is_finished) = (harness.address(first), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let (started, mut last_write, mut longest_gap, mut failed) =
                (Instant::now(), Instant::now(), Duration::ZERO, 0);
            loop {
                let is_last = is_finished.load(Ordering::SeqCst);
                let is_written = put(&address, "k", b"v", DEADLINE);
                longest_gap = longest_gap.max(last_write.elapsed());
                failed += usize::from(!is_written);
                if is_written && is_last || started.elapsed() > DEADLINE {
                    return (longest_gap, failed);
                }
                last_write = if is_written { Instant::now() } else { last_write };
                std::thread::park_timeout(Duration::from_millis(50));
            }
        });
        harness.put(second, "before");
        fault(harness, leader);
        crate::support::running::eventually("another node becomes the leader", || {
            harness.is_leader(first) || harness.is_leader(second)
        });
        is_finished.store(true, Ordering::SeqCst);
        client.join().expect("no panic")
    })
}

#[test]
#[ignore = "it takes about five minutes"]
fn outage_after_leader_failure_is_bounded() {
    let report = |scenario: &str, mut outages: Vec<(Duration, usize)>| {
        outages.sort_unstable();
        let (median, longest) = (outages[outages.len() / 2].0, outages[outages.len() - 1].0);
        let failed: usize = outages.iter().map(|(_, failed)| failed).sum();
        println!(
            "{scenario}: {} runs, median gap {median:.2?}, longest {longest:.2?}, {failed} failed \
             writes",
            outages.len()
        );
        (median, longest, failed)
    };
    let repeat = |timeout_ms, runs, fault: fn(&mut TestCluster, usize)| {
        let mut harness = TestCluster::stopped(timeout_ms).start_cluster(&[]);
        let run = |_| {
            let leader = harness.roles()[0];
            let measured = outage(&mut harness, fault);
            harness.kill(leader);
            harness.node(leader).proxy.heal();
            harness.start(leader);
            wait_until_healthy(harness.server(leader));
            measured
        };
        (0..runs).map(run).collect()
    };
    let corrupt = |_| {
        let mut harness = TestCluster::with_three_nodes();
        harness.corrupt_large_value(0, &[]);
        harness.run_until_success(1, &["cluster", "lead", &harness.url(0)]);
        outage(&mut harness, |harness, leader| {
            assert_eq!(harness.request(leader, "GET", "large"), 500)
        })
    };
    let (_, _, failed_at_shutdown) = report("stopped", repeat(None, 15, TestCluster::stop));
    let (killed, ..) = report("killed", repeat(None, 15, TestCluster::kill));
    let (killed_sooner, ..) =
        report("killed, with a timeout of 500 ms", repeat(Some(500), 15, TestCluster::kill));
    let others = [
        report(
            "frozen",
            repeat(None, 5, |harness, leader| harness.server(leader).signal(Signal::STOP)),
        ),
        report(
            "behind a closed port",
            repeat(None, 5, |harness, leader| harness.node(leader).proxy.refuse()),
        ),
        report("corrupt", (0..5).map(corrupt).collect()),
    ];
    assert!(
        failed_at_shutdown == 0
            && killed <= Duration::from_millis(2_500)
            && killed_sooner <= Duration::from_secs(1)
    );
    assert!(others.iter().all(|(_, longest, _)| *longest <= Duration::from_secs(10)));
}
