//! Measures the figures of `docs/benchmarks.md` for latency, slow disks and failures of the leader. These tests take minutes and compare times, so they run only on
//! request: `cargo test -p kvstore --test it cluster::faults::figures -- --ignored --nocapture`.

#![expect(clippy::print_stdout, reason = "it reports what it measured")]

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::rig::{ALL, Rig};
use crate::{
    cluster::{stalls::put, status::wait_until_sound},
    support::running::DEADLINE,
};

fn terms(rig: &Rig) -> [Option<f64>; 3] {
    ALL.map(|node| rig.metric(node, "kvstore_cluster_term"))
}

#[test]
#[ignore = "it takes five minutes"]
fn a_round_trip_time_of_150_ms() {
    let rig = Rig::three();
    rig.set_round_trip(150);
    let (before, begun) = (terms(&rig), Instant::now());
    let client = |node| {
        let methods = ["PUT", "GET"]
            .into_iter()
            .cycle()
            .take_while(|_| begun.elapsed() < Duration::from_secs(300));
        methods.map(|method| rig.request(node, method, "first")).collect::<Vec<_>>()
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
        terms(&rig)
    );
    assert_eq!((failed, terms(&rig)), (0, before));
}

#[test]
#[ignore = "it takes four minutes"]
fn syncs_that_vary_between_half_a_second_and_one_and_a_half() {
    let rig = Rig::three();
    let (before, begun, random) = (terms(&rig), Instant::now(), RandomState::new());
    let (mut last_write, mut longest_gap, mut written) = (begun, Duration::ZERO, 0);
    for attempt in (0..).take_while(|_| begun.elapsed() < Duration::from_secs(240)) {
        let period = begun.elapsed().as_secs() / 5;
        ALL.into_iter()
            .for_each(|node| rig.slow_syncs(node, 500 + random.hash_one((node, period)) % 1_001));
        if rig.request(attempt % 3, "PUT", "k") < 300 {
            (longest_gap, last_write, written) =
                (longest_gap.max(last_write.elapsed()), Instant::now(), written + 1);
        }
    }
    let longest_gap = longest_gap.max(last_write.elapsed());
    println!(
        "varying syncs: {written} writes, longest gap {longest_gap:.1?}; terms {before:?}, then {:?}",
        terms(&rig)
    );
    assert!(longest_gap < Duration::from_secs(10));
}

#[test]
#[ignore = "it takes about five minutes"]
fn restarts_of_all_nodes_with_slow_syncs() {
    for (sync_ms, timeout_ms, limit_seconds, restarts) in
        [(500, None, 15, 10), (2_000, Some(4_000), 60, 5)]
    {
        let mut rig = Rig::three();
        rig.election_timeout_ms = timeout_ms;
        let mut restart = |_| {
            ALL.into_iter().for_each(|node| rig.kill(node));
            ALL.into_iter().for_each(|node| rig.slow_syncs(node, 0));
            // Nodes start one after another here, so slow syncs during startup would space their election timers apart.
            rig.proxies.iter().for_each(|proxy| proxy.refuse());
            ALL.into_iter().for_each(|node| rig.start(node));
            ALL.into_iter().for_each(|node| rig.slow_syncs(node, sync_ms));
            rig.proxies.iter().for_each(|proxy| proxy.heal());
            let begun = Instant::now();
            rig.put(0, "k");
            begun.elapsed()
        };
        let mut times: Vec<_> = (0..restarts).map(&mut restart).collect();
        times.sort_unstable();
        println!(
            "restarts with syncs of {sync_ms} ms: the first write succeeded after {times:.1?}"
        );
        assert!(times.iter().all(|time| time.as_secs() < limit_seconds));
    }
}

/// Writes 20 times a second at a follower while `fault` strikes the leader, until another node leads and has accepted a write. Returns the
/// longest time between two successful writes, and the number of failed ones.
fn outage(rig: &mut Rig, fault: impl FnOnce(&mut Rig, usize)) -> (Duration, usize) {
    let [leader, first, second] = rig.roles();
    let (address, is_over) = (rig.nodes.address(first), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let (begun, mut last_write, mut longest_gap, mut failed) =
                (Instant::now(), Instant::now(), Duration::ZERO, 0);
            loop {
                let is_last = is_over.load(Ordering::SeqCst);
                let is_written = put(&address, "k", b"v", DEADLINE);
                longest_gap = longest_gap.max(last_write.elapsed());
                failed += usize::from(!is_written);
                if is_written && is_last || begun.elapsed() > DEADLINE {
                    return (longest_gap, failed);
                }
                last_write = if is_written { Instant::now() } else { last_write };
                std::thread::park_timeout(Duration::from_millis(50));
            }
        });
        rig.put(second, "before");
        fault(rig, leader);
        crate::support::running::eventually("another node leads", || {
            rig.leads(first) || rig.leads(second)
        });
        is_over.store(true, Ordering::SeqCst);
        client.join().expect("no panic")
    })
}

#[test]
#[ignore = "it takes about five minutes"]
fn failures_of_the_leader() {
    let report = |what: &str, mut outages: Vec<(Duration, usize)>| {
        outages.sort_unstable();
        let (median, longest) = (outages[outages.len() / 2].0, outages[outages.len() - 1].0);
        let failed: usize = outages.iter().map(|(_, failed)| failed).sum();
        println!(
            "{what}: {} runs, median gap {median:.2?}, longest {longest:.2?}, {failed} failed writes",
            outages.len()
        );
        (median, longest, failed)
    };
    let repeat = |timeout_ms, runs, fault: fn(&mut Rig, usize)| {
        let mut rig = Rig::stopped(timeout_ms).started(&[]);
        let run = |_| {
            let leader = rig.roles()[0];
            let measured = outage(&mut rig, fault);
            rig.kill(leader);
            rig.proxies[leader].heal();
            rig.start(leader);
            wait_until_sound(rig.at(leader));
            measured
        };
        (0..runs).map(run).collect()
    };
    let corrupt = |_| {
        let mut rig = Rig::three();
        rig.corrupt_large_value(0, &[]);
        rig.succeed(1, &["cluster", "lead", &rig.url(0)]);
        outage(&mut rig, |rig, leader| assert_eq!(rig.request(leader, "GET", "large"), 500))
    };
    let (_, _, failed_at_stop) = report("stopped", repeat(None, 15, Rig::stop));
    let (killed, ..) = report("killed", repeat(None, 15, Rig::kill));
    let (killed_sooner, ..) =
        report("killed, with a timeout of 500 ms", repeat(Some(500), 15, Rig::kill));
    let others = [
        report("frozen", repeat(None, 5, |rig, leader| rig.at(leader).signal(Signal::STOP))),
        report("behind a closed port", repeat(None, 5, |rig, leader| rig.proxies[leader].refuse())),
        report("corrupt", (0..5).map(corrupt).collect()),
    ];
    assert!(
        failed_at_stop == 0
            && killed <= Duration::from_millis(2_500)
            && killed_sooner <= Duration::from_secs(1)
    );
    assert!(others.iter().all(|(_, longest, _)| *longest <= Duration::from_secs(10)));
}
