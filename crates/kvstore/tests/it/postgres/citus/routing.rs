//! Tests which requests reach which server, and how, if nodes route them to the workers.

use std::{fs, thread, time::Duration};

use kvstore_testkit::{CitusCluster, PostgresOptions, TestCa, TrafficFlow, http_status};

use super::{Deployment, WORKERS, options, sql};
use crate::support::{
    collections::{PAGED_LENGTH, add, http, succeed, with_workers},
    resp_client::{RespClient, SMALL_PAGES, encode, split_command},
    running::{JSON, ServerProcess, eventually, expect_exit, kvstore, run},
};

fn start_with_logs() -> Deployment {
    let citus = CitusCluster::start(2, &options(&[("log_statement", "all")])).expect("a cluster");
    Deployment::on(citus, WORKERS)
}

/// Returns the parameters of the coordinator's statements during `work` that contain `part`.
fn coordinator_requests(deployment: &Deployment, part: &str, work: impl FnOnce()) -> Vec<String> {
    let log = || fs::read_to_string(deployment.citus.coordinator.log()).expect("a log");
    let start = log().len();
    work();
    log().split_off(start).lines().filter(|line| line.contains(part)).map(String::from).collect()
}

fn send_unrelated_requests(node: &ServerProcess, client: usize) {
    const COMMANDS: [&str; 8] = [
        "SET NAME 1",
        "INCR NAME",
        "GET NAME",
        "MULTI; INCR NAME; EXPIRE NAME 900; EXEC",
        "DEL NAME",
        "HINCRBY NAME field 1",
        "EVAL return(redis.call('DEL',KEYS[1])) 1 NAME",
        "SET NAME 1 NX",
    ];
    let keys = Vec::from_iter((0..12).map(|number| format!("own-{client}-{number}")));
    let mut wire = RespClient::connect(node);
    for command in COMMANDS {
        let pipeline = Vec::from_iter(keys.iter().map(|key| command.replace("NAME", key)));
        succeed(&mut wire, &pipeline.join("; "));
        for command in pipeline.iter().filter(|_| !command.contains("NX")) {
            succeed(&mut wire, command);
        }
    }

    for key in &keys {
        let headers = format!("{JSON}Idempotency-Key: {key}\r\n");
        let request = format!("PUT /kv-store/v1/kv/{key}/");
        assert_eq!(http_status(&node.http(&request, &headers, r#"{"value": 1}"#)), 200);
        http(node, "PATCH", &format!("kv/{key}/"), r#"{"increment": 1}"#);
    }
    let call = |key| {
        format!(r#"{{"method": "PUT", "path": "/kv-store/v1/kv/{key}/", "body": {{"value": 2}}}}"#)
    };
    let calls = Vec::from_iter(keys.iter().map(call)).join(",");
    http(node, "POST", "calls/", &format!(r#"{{"calls": [{calls}]}}"#));
    http(node, "POST", "read/", &serde_json::json!({ "keys": keys }).to_string());
}

#[test]
#[ignore = "needs Citus"]
fn unrelated_requests_never_reach_the_coordinator() {
    let deployment = start_with_logs();
    let node = &deployment.serve(&[]);

    let requests = coordinator_requests(&deployment, "own-", || {
        thread::scope(|scope| {
            for client in 0..8 {
                scope.spawn(move || send_unrelated_requests(node, client));
            }
        });
    });
    assert_eq!(requests, [""; 0]);

    let mut wire = RespClient::connect(node);
    let keys = [deployment.keys_on(0, 1), deployment.keys_on(1, 1)].concat();
    let spanning = format!("MSET {} 1 {} 1", keys[0], keys[1]);
    let requests =
        coordinator_requests(&deployment, &keys[0], || drop(succeed(&mut wire, &spanning)));
    assert!(!requests.is_empty());
}

#[test]
#[ignore = "needs Citus"]
fn paged_collections_and_undeclared_keys_take_no_other_command_along() {
    let deployment = start_with_logs();
    let node = &deployment.serve(&SMALL_PAGES);
    let mut wire = RespClient::connect(node);
    succeed(&mut wire, &add("hash", "paged", 0..PAGED_LENGTH));

    let requests = coordinator_requests(&deployment, "own-", || {
        let others = (0..8).map(|number| {
            let mut wire = RespClient::connect(node);
            move || drop(succeed(&mut wire, &format!("HINCRBY own-other-{number} field 1")))
        });
        with_workers(others, || {
            for number in 0..40 {
                let script = format!("EVAL return(redis.call('INCR','any-{number}')) 1 declared");
                for spanning in [format!("HSET paged field-{number} 1"), script] {
                    succeed(
                        &mut wire,
                        &format!("INCR own-{number}; {spanning}; INCR own-{number}"),
                    );
                }
            }
        });
    });
    assert_eq!(requests, [""; 0]);
    assert_eq!(wire.query("GET own-39"), "4");
}

#[test]
#[ignore = "needs Citus"]
fn writes_of_one_connection_keep_their_order() {
    let deployment = Deployment::start_with_proxies(WORKERS);
    let node = deployment.serve(&[]);
    let [first, second] = [0, 1].map(|worker| deployment.keys_on(worker, 1).remove(0));
    let [mut writer, mut reader] = [(); 2].map(|()| RespClient::connect(&node));

    for (command, reply) in [("SET KEY 1", "+OK"), ("INCR KEY", ":1")] {
        succeed(&mut writer, &format!("DEL {first} {second}"));
        let pipeline = [&first, &second].map(|key| split_command(&command.replace("KEY", key)));
        deployment.citus.proxies[0].set_both(TrafficFlow::Delay(Duration::from_millis(100)));
        writer.send(&encode(&pipeline)).expect("an open connection");

        eventually("the second write is visible", || reader.query(&format!("GET {second}")) == "1");
        let stored = format!("SELECT count(*) FROM kv WHERE key = '{first}' AND value IS NOT NULL");
        assert_eq!(sql(&deployment.citus.workers[0], &stored), "1");
        assert_eq!([writer.next(), writer.next()], [reply, reply]);
        deployment.citus.proxies[0].heal();
    }
}

#[test]
#[ignore = "needs Citus"]
fn hung_worker_delays_only_its_own_keys() {
    let deployment = Deployment::start_with_proxies(WORKERS);
    let node = &deployment.serve(&["--database-connections", "4"]);
    let (hung_keys, other_keys) = (deployment.keys_on(0, 40), deployment.keys_on(1, 4));
    deployment.citus.proxies[0].set_both(TrafficFlow::Hold);

    // These requests outnumber the connections, and some of them also need the other worker.
    let commands = ["GET KEY", "SET KEY 1", "INCR KEY", "MSET KEY 1 OTHER 1"].iter().cycle();
    let mut waiting = Vec::new();
    for (key, command) in hung_keys.iter().zip(commands) {
        let command = command.replace("KEY", key).replace("OTHER", &other_keys[0]);
        let wire = waiting.push_mut(RespClient::connect(node));
        wire.send(&encode(&[split_command(&command)])).expect("an open connection");
    }

    let mut wire = RespClient::connect(node);
    for key in &other_keys[1..] {
        assert_eq!(wire.query(&format!("SET {key} 1; INCR {key}; GET {key}")), "+OK; :2; 2");
    }
    assert!(!waiting[0].has_reply(), "the other keys have waited for the hung worker");

    let problem = format!(":{} cannot be", deployment.port_of(0));
    eventually(&problem, || node.health("/storage/problem").to_string().contains(&problem));
    assert!(wire.query(&format!("GET {}", hung_keys[0])).starts_with("-TRYAGAIN"));
    node.wait_for(&format!(":{} does not respond", deployment.port_of(0)));

    // Later checks fail while they connect. Requests must not start to wait again because of that.
    let mut probe = RespClient::connect(node);
    for _ in 0..15 {
        probe.send(&encode(&[split_command(&format!("GET {}", hung_keys[0]))])).expect("a request");
        deployment.sql("SELECT pg_sleep(1)");
        assert!(probe.has_reply(), "a request has waited for the hung worker");
        assert!(probe.next().starts_with("-TRYAGAIN"));
    }

    deployment.citus.proxies[0].heal();
    eventually("the node is healthy", || node.health("/status") == "healthy");
    succeed(&mut wire, &format!("GET {}", hung_keys[0]));
}

#[test]
#[ignore = "needs Citus"]
fn workers_get_the_credentials_and_tls_settings_of_the_url() {
    let ca = TestCa::new().expect("a CA");
    let certificate = Some(ca.issue(&["127.0.0.1"]).expect("a certificate"));
    let citus = CitusCluster::start(2, &PostgresOptions { certificate, ..options(&[]) });
    let deployment = Deployment::on(citus.expect("a cluster"), WORKERS);
    deployment.sql("CREATE ROLE guarded LOGIN PASSWORD 'secret' IN ROLE kv");
    deployment.sql("INSERT INTO pg_dist_authinfo VALUES (0, 'guarded', 'password=secret')");
    let url = deployment.citus.url().replace("kv@", "guarded:secret@");
    let url = format!("{url}?sslmode=verify-full&sslrootcert={}", ca.file().display());

    let node = deployment.serve_at(&url, &[]);
    let worker = &deployment.citus.workers[1];
    http(&node, "PUT", &format!("kv/{}/", deployment.keys_on(1, 1)[0]), r#"{"value": 1}"#);
    let sessions = "SELECT DISTINCT usename, ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
        WHERE application_name = 'kvstore'";
    assert_eq!(sql(worker, sessions), "guarded|t");

    // The coordinator still reaches this worker, because its own connections do not use TLS.
    let mut doctor = kvstore(&["doctor", "--storage", "postgres", "--database-url", &url]);
    doctor.args(["--database-routing", WORKERS, "--listen", "127.0.0.1:0"]);
    let file = sql(worker, "SHOW hba_file");
    let rules = fs::read_to_string(&file).expect("the access rules");
    fs::write(&file, format!("hostssl all all all reject\n{rules}")).expect("new rules");
    sql(worker, "SELECT pg_reload_conf()");
    sql(worker, "SELECT pg_terminate_backend(pid) FROM pg_stat_ssl WHERE ssl");

    let problem = format!(":{} cannot be reached from this node", worker.port());
    eventually(&problem, || node.health("/storage/problem").to_string().contains(&problem));
    assert_eq!(node.health("/status"), "degraded");
    let report = expect_exit(&run(doctor, b""), 1);
    assert!(report.contains(&problem), "{report}");
}
