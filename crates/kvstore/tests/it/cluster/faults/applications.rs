//! Runs unmodified client libraries while nodes fail. Their programs are in `tests/job_queues/`.

#![expect(clippy::print_stdout, reason = "the long runs report their figures")]

use std::{collections::BTreeSet, fs, os::unix::process::CommandExt as _, process::Command};

use kvstore_testkit::ChildProcess;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use super::harness::{ALL, FaultHarness};
use crate::{
    cluster::status::wait_until_healthy,
    docs::prometheus::examples,
    job_queues::packages::{PackageSet, programs_dir},
    redis_protocol::{port, wire::LISTEN},
    support::running::{eventually, free_address},
};

/// Programs that report their progress by appending numbers to files.
struct Programs {
    processes: Vec<ChildProcess>,
    dir: TempDir,
}

impl Programs {
    fn start(address: &str, commands: &[&'static str]) -> Self {
        let dir = TempDir::new().expect("a directory");
        let shell = |script: String| {
            let mut command = Command::new("bash");
            command.args(["-ec", &script]).arg(programs_dir()).current_dir(dir.path());
            command.env("REDIS_URL", format!("redis://{address}")).process_group(0);
            command
        };
        let copy = format!("cp \"$0\"/*.* .; {}", PackageSet::BasicNode.activation());
        assert!(shell(copy).status().expect("a shell").success());
        let start = |command: &&'static str| {
            let script = format!(
                "{}; exec timeout -s KILL 900 {command}",
                PackageSet::BasicPython.activation()
            );
            ChildProcess::start(command, shell(script), None).expect("a process")
        };
        Self { processes: commands.iter().map(start).collect(), dir }
    }

    /// Reads a file, and checks that all programs are still running.
    fn numbers(&mut self, file: &str) -> Vec<u64> {
        self.processes.iter_mut().for_each(|process| process.check_running().expect("running"));
        let text = fs::read_to_string(self.dir.path().join(file)).unwrap_or_default();
        text.lines().map(|line| line.parse().expect("a number")).collect()
    }

    fn wait_for_progress(&mut self, files: &[&str]) {
        let before = Vec::from_iter(files.iter().map(|file| self.numbers(file).len()));
        for (file, before) in files.iter().zip(before) {
            eventually(&format!("{file} makes progress"), || self.numbers(file).len() > before + 4);
        }
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        for group in
            self.processes.iter().filter_map(|process| Pid::from_raw(process.pid().cast_signed()))
        {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

fn redis_address(harness: &FaultHarness, node: usize) -> String {
    format!("127.0.0.1:{}", port(harness.server(node)))
}

fn make_leader(harness: &FaultHarness, node: usize) {
    wait_until_healthy(harness.server(node));
    harness.run_until_success(node, &["cluster", "lead", &harness.url(node)]);
}

fn run_queues_through(failovers: usize) {
    const QUEUES: [&str; 4] = ["celery", "rq", "sidekiq", "bullmq"];
    let mut harness = FaultHarness::with_redis();
    let mut programs = Programs::start(
        &redis_address(&harness, 0),
        &[
            "python failover.py celery",
            "celery --app failover worker --concurrency 2 --without-mingle",
            "python failover.py rq",
            "rq worker --url $REDIS_URL",
            "/usr/bin/ruby failover.rb",
            "/usr/bin/sidekiq -c 2 -r ./failover.rb",
            "node failover.mjs bullmq",
        ],
    );
    for failover in 0..failovers {
        let leader = 1 + failover % 2;
        make_leader(&harness, leader);
        programs.wait_for_progress(&QUEUES);
        match failover % 3 {
            0 => harness.isolate(leader),
            1 => harness.kill(leader),
            _ => harness.stop(leader),
        }
        harness.put(0, "elected");
        programs.wait_for_progress(&QUEUES);
        if failover % 3 == 0 { harness.heal() } else { harness.start_with(leader, &LISTEN) }
    }
    let last_job = |queue| *programs.numbers(&format!("{queue}.enqueued")).last().expect("a job");
    for (queue, last) in QUEUES.into_iter().zip(QUEUES.map(last_job)) {
        // A worker can be far behind its producer, so each part of the backlog has its own deadline.
        for goal in (0..last).step_by(50).chain([last]) {
            eventually(&format!("{queue} has run every job up to {goal}"), || {
                let done = programs.numbers(queue);
                let distinct = BTreeSet::from_iter(&done);
                assert_eq!(distinct.len(), done.len(), "{queue} ran a job twice");
                (0..=goal).all(|job| distinct.contains(&job))
            });
        }
        println!("{queue}: {} jobs ran once each through {failovers} failovers", last + 1);
    }
}

#[test]
fn job_queues_do_not_notice_failovers() {
    run_queues_through(3);
}

#[test]
#[ignore = "run by make test-cluster"]
fn job_queues_do_not_notice_many_failovers() {
    run_queues_through(15);
}

/// Breaks the node that the clients use, and prints how long they paused.
fn run_clients_behind_haproxy(faults: &[&str], leader: usize) {
    const CLIENTS: [&str; 2] = ["redis-py", "ioredis"];
    for fault in faults {
        let (mut harness, front) = (FaultHarness::with_redis(), free_address());
        make_leader(&harness, leader);
        let mut haproxy = Command::new("haproxy");
        haproxy.args(["-db", "-f"]).arg(examples().join("haproxy/haproxy.cfg"));
        haproxy.env("FRONT", free_address()).env("REDIS_FRONT", &front);
        for node in ALL {
            haproxy.env(format!("NODE_{}", node + 1), harness.nodes.address(node));
            haproxy.env(format!("REDIS_{}", node + 1), redis_address(&harness, node));
        }
        let _haproxy = ChildProcess::start("HAProxy", haproxy, None).expect("HAProxy starts");
        let mut programs =
            Programs::start(&front, &["python failover.py redis-py", "node failover.mjs ioredis"]);
        programs.wait_for_progress(&CLIENTS);
        let has_clients = |harness: &FaultHarness, node, count: usize| {
            harness
                .redis(node)
                .query("INFO clients")
                .contains(&format!("connected_clients:{}\r", count + 1))
        };
        eventually("the clients use the first node", || has_clients(&harness, 0, 2));
        match *fault {
            "killed" => harness.kill(0),
            "stopped" => harness.stop(0),
            "frozen" => harness.server(0).signal(Signal::STOP),
            "cut off" => harness.isolate(0),
            _ => harness.run_until_success(1, &["cluster", "remove", &harness.url(0)]),
        }
        eventually("the clients have moved", || {
            (0..=2)
                .any(|count| has_clients(&harness, 1, count) && has_clients(&harness, 2, 2 - count))
        });
        programs.wait_for_progress(&CLIENTS);
        for client in CLIENTS {
            let pause = programs.numbers(client).windows(2).map(|times| times[1] - times[0]).max();
            let role = if leader == 0 { "leader" } else { "follower" };
            println!("{client}, {role} {fault}: paused for {} ms", pause.expect("two writes"));
        }
    }
}

#[test]
fn clients_behind_haproxy_leave_a_frozen_or_removed_node() {
    run_clients_behind_haproxy(&["frozen", "removed"], 0);
}

#[test]
#[ignore = "run by make test-cluster"]
fn clients_behind_haproxy_survive_every_loss_of_their_node() {
    for leader in [0, 1] {
        run_clients_behind_haproxy(&["killed", "stopped", "frozen", "cut off", "removed"], leader);
    }
}
