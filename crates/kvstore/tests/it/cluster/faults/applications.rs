//! Runs unmodified client libraries while nodes fail. Their programs are in `tests/job_queues/`.

#![expect(clippy::print_stdout, reason = "the long runs report their figures")]

use std::{
    collections::BTreeSet, fs, net::TcpStream, os::unix::process::CommandExt as _, process::Command,
};

use kvstore_testkit::ChildProcess;
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::{
    cluster::status::wait_until_healthy,
    docs::prometheus::examples,
    job_queues::packages::{PackageSet, programs_dir},
    support::{
        cluster_nodes::{ALL, TestCluster},
        resp_client::{LISTEN, port},
        running::{DEADLINE, eventually, free_address, text},
    },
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
                "{}; exec timeout -s KILL 1800 {command}",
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

fn redis_address(harness: &TestCluster, node: usize) -> String {
    format!("127.0.0.1:{}", port(harness.server(node)))
}

/// Returns the number of a node's Redis connections, without the one that asks.
fn client_count(harness: &TestCluster, node: usize) -> usize {
    let info = harness.redis(node).query("INFO clients");
    let count = info.lines().find_map(|line| line.strip_prefix("connected_clients:"));
    count.and_then(|count| count.parse::<usize>().ok()).expect("a count") - 1
}

fn make_leader(harness: &TestCluster, node: usize) {
    wait_until_healthy(harness.server(node));
    harness.run_until_success(node, &["cluster", "lead", &harness.url(node)]);
}

const QUEUES: [&str; 4] = ["celery", "rq", "sidekiq", "bullmq"];
const PRODUCERS: [&str; 4] = [
    "python failover.py celery",
    "python failover.py rq",
    "/usr/bin/ruby failover.rb",
    "node failover.mjs bullmq",
];
const WORKERS: [&str; 4] = [
    "celery --app failover worker --concurrency 2 --without-mingle",
    "rq worker --url $REDIS_URL",
    "/usr/bin/sidekiq -c 2 -r ./failover.rb",
    "node failover.mjs bullmq-worker",
];

/// Starts the example in front of the first three nodes. Returns it with its HTTP and Redis addresses.
fn start_haproxy(harness: &TestCluster) -> (ChildProcess, String, String) {
    let (http, redis) = (free_address(), free_address());
    let mut haproxy = kvstore_testkit::program("haproxy");
    haproxy.args(["-db", "-f"]).arg(examples().join("haproxy/haproxy.cfg"));
    haproxy.env("FRONT", &http).env("REDIS_FRONT", &redis);
    for node in ALL {
        haproxy.env(format!("NODE_{}", node + 1), harness.address(node));
        haproxy.env(format!("REDIS_{}", node + 1), redis_address(harness, node));
    }
    let haproxy = ChildProcess::start("HAProxy", haproxy, None).expect("HAProxy starts");
    eventually("HAProxy listens", || TcpStream::connect(&redis).is_ok());
    (haproxy, http, redis)
}

fn run_queues_through(failovers: usize) {
    let mut harness = TestCluster::with_redis_ports();
    let mut programs = Programs::start(&redis_address(&harness, 0), &[PRODUCERS, WORKERS].concat());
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
        if failover % 3 == 0 { harness.heal_network() } else { harness.start_with(leader, &LISTEN) }
    }
    assert_jobs_ran(&mut programs, &[], &format!("{failovers} failovers"));
}

/// Checks that no job was lost, and that only the libraries in `may_repeat` ran a job twice.
fn assert_jobs_ran(programs: &mut Programs, may_repeat: &[&str], faults: &str) {
    let last_job = |queue| *programs.numbers(&format!("{queue}.enqueued")).last().expect("a job");
    for (queue, last) in QUEUES.into_iter().zip(QUEUES.map(last_job)) {
        let mut repeated = 0;
        // A worker can be far behind its producer, so each part of the backlog has its own deadline.
        for goal in (0..last).step_by(5).chain([last]) {
            eventually(&format!("{queue} has run every job up to {goal}"), || {
                let done = programs.numbers(queue);
                let distinct = BTreeSet::from_iter(&done);
                repeated = done.len() - distinct.len();
                assert!(repeated == 0 || may_repeat.contains(&queue), "{queue} ran a job twice");
                (0..=goal).all(|job| distinct.contains(&job))
            });
        }
        println!("{queue}: {} jobs ran through {faults}, {repeated} of them twice", last + 1);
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

fn run_queues_through_rolling_restarts(restarts: usize) {
    let mut harness = TestCluster::with_redis_ports();
    let (_haproxy, _, front) = start_haproxy(&harness);
    let mut programs = Programs::start(&front, &[PRODUCERS, WORKERS].concat());
    for _ in 0..restarts {
        for node in ALL {
            programs.wait_for_progress(&QUEUES);
            let address = redis_address(&harness, node);
            harness.stop(node);
            harness.start_with(node, &["--redis-listen", &address]);
            wait_until_healthy(harness.server(node));
        }
    }
    programs.wait_for_progress(&QUEUES);
    // When Celery reconnects, it puts back the jobs that it has not acknowledged yet.
    assert_jobs_ran(&mut programs, &["celery"], &format!("{restarts} rolling restarts"));
}

#[test]
fn job_queues_behind_haproxy_survive_a_rolling_restart() {
    run_queues_through_rolling_restarts(1);
}

#[test]
#[ignore = "run by make test-cluster"]
fn job_queues_behind_haproxy_survive_many_rolling_restarts() {
    run_queues_through_rolling_restarts(20);
}

/// HAProxy's own timeout is longer than the deadline of this test.
#[test]
fn haproxy_ends_the_http_requests_of_a_frozen_node() {
    let harness = TestCluster::with_redis_ports();
    let [_, follower, _] = harness.roles();
    let (_haproxy, front, _) = start_haproxy(&harness);
    harness.server(follower).signal(Signal::STOP);
    let mut curl = kvstore_testkit::program("curl");
    curl.args(["--silent", "--parallel", "--parallel-immediate", "--output", "/dev/null"]);
    curl.args(["--max-time", &DEADLINE.as_secs().to_string()]);
    curl.args(["--write-out", "%{http_code} after %{time_total} s\n"]);
    curl.arg(format!("http://{front}/kv-store/v1/kv/absent-[1-6]/"));
    let results = text(&curl.output().expect("curl runs").stdout);
    println!("{results}");
    let statuses = BTreeSet::from_iter(results.lines().filter_map(|line| line.split(' ').next()));
    assert_eq!(statuses, ["404", "502"].into());
}

/// Breaks the node that the clients use, and prints how long they paused.
fn run_clients_behind_haproxy(faults: &[&str], leader: usize) {
    const CLIENTS: [&str; 2] = ["redis-py", "ioredis"];
    for fault in faults {
        let mut harness = TestCluster::with_redis_ports();
        make_leader(&harness, leader);
        let (_haproxy, _, front) = start_haproxy(&harness);
        let mut programs =
            Programs::start(&front, &["python failover.py redis-py", "node failover.mjs ioredis"]);
        programs.wait_for_progress(&CLIENTS);
        eventually("the clients use the first node", || client_count(&harness, 0) == 2);
        match *fault {
            "killed" => harness.kill(0),
            "stopped" => harness.stop(0),
            "frozen" => harness.server(0).signal(Signal::STOP),
            "cut off" => harness.isolate(0),
            _ => harness.run_until_success(1, &["cluster", "remove", &harness.url(0)]),
        }
        eventually("the clients have moved", || {
            client_count(&harness, 1) + client_count(&harness, 2) == 2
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

/// redis-py resends a whole pipeline if its connection closes.
#[test]
fn redis_py_doubles_no_push_of_a_pipeline_when_its_follower_fails() {
    for fault in ["stalled", "cut off", "stopped"] {
        let mut harness = TestCluster::with_redis_ports();
        make_leader(&harness, 1);
        let (_haproxy, _, front) = start_haproxy(&harness);
        let mut programs = Programs::start(&front, &["python pipelines.py"; 3]);
        eventually("the clients use the first node", || client_count(&harness, 0) == 3);
        programs.wait_for_progress(&["pipelines"]);
        match fault {
            "stalled" => harness.node(0).faults.break_disk("stall"),
            "cut off" => harness.isolate(0),
            _ => harness.stop(0),
        }
        eventually("the clients have moved", || {
            client_count(&harness, 1) + client_count(&harness, 2) == 3
        });
        programs.wait_for_progress(&["pipelines"]);
        let acknowledged: u64 = programs.numbers("pipelines").iter().sum();
        let errors = programs.numbers("errors").len();
        drop(programs);

        let mut leader = harness.redis(1);
        let (mut pushes, mut distinct) = (0, BTreeSet::new());
        for start in (0..).step_by(2_000) {
            let page = leader.query(&format!("LRANGE pushed {} {}", -start - 2_000, -start - 1));
            let names = Vec::from_iter(page.split('#').skip(1).step_by(2).map(str::to_owned));
            pushes += names.len();
            if names.is_empty() {
                break;
            }
            distinct.extend(names);
        }
        let doubled = pushes - distinct.len();
        println!(
            "{fault}: {acknowledged} acknowledged, {doubled} doubled, {errors} pipelines failed"
        );
        assert!(distinct.len() as u64 >= acknowledged, "{fault}: pushes were lost");
        assert_eq!(doubled, 0, "{fault}");
        assert!(fault != "stopped" || errors == 0, "a planned stop failed {errors} pipelines");
    }
}
