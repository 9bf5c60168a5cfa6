//! Tests that a store switches between the two kinds of routing without losing anything.

use kvstore_testkit::{CitusCluster, http_status};
use rustix::process::Signal;

use super::{COORDINATOR, Deployment, WORKERS, options};
use crate::support::{
    collections::{PAGED_LENGTH, add, succeed},
    resp_client::{RespClient, SMALL_PAGES},
    running::{JSON, ServerProcess, eventually},
};

const SCHEMA_VERSION: &str = "SELECT max(version) FROM refinery_schema_history";

impl Deployment {
    fn switch_to(&mut self, routing: &'static str) {
        self.routing = routing;
        let output = self.command(&["migrate"], 0);
        assert!(output.contains(&format!("routed to the {routing} now")), "{output}");
    }

    fn dump_schema(&self) -> Vec<String> {
        let mut dump = self.citus.coordinator.tool("pg_dump").expect("pg_dump");
        let output = dump.args(["--schema-only", "postgres"]).output().expect("a dump");
        let text = String::from_utf8(output.stdout).expect("text");
        // A line that starts with a backslash has a random key.
        text.lines().filter(|line| !line.starts_with('\\')).map(String::from).collect()
    }
}

/// Returns the status of an increment and the value afterwards.
fn increment(node: &ServerProcess, key: &str, idempotency_key: &str) -> (u16, String) {
    let headers = format!("{JSON}Idempotency-Key: {idempotency_key}\r\n");
    let request = format!("PATCH /kv-store/v1/kv/{key}/");
    let status = http_status(&node.http(&request, &headers, r#"{"increment": 1}"#));
    (status, RespClient::connect(node).query(&format!("GET {key}")))
}

fn export(node: &ServerProcess) -> Vec<u8> {
    let refused = node.client(&["export"], b"");
    assert!(refused.status.code() == Some(2) && refused.stdout.is_empty(), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("add --allow-changes"));

    let output = node.client(&["export", "--with-metadata", "--allow-changes"], b"");
    assert!(output.status.success() && !output.stdout.is_empty());
    output.stdout
}

#[test]
#[ignore = "needs Citus"]
fn switch_in_both_directions_keeps_entries_and_idempotency_records() {
    let mut deployment = Deployment::start(COORDINATOR);
    deployment
        .sql("CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON kv_requests TO app");
    let schema = deployment.dump_schema();
    let keys = [deployment.keys_on(0, 6), deployment.keys_on(1, 6)].concat();
    let mut node = deployment.serve(&SMALL_PAGES);
    let paged = add("zset", "paged", 0..PAGED_LENGTH);
    succeed(&mut RespClient::connect(&node), &format!("{paged}; SET expiring 1 EX 9000"));

    for (round, routing) in [WORKERS, COORDINATOR, WORKERS, COORDINATOR].into_iter().enumerate() {
        for key in &keys {
            assert_eq!(increment(&node, key, &format!("{key}-{round}")).1, (round + 1).to_string());
        }
        let before = export(&node);
        node.stop();

        deployment.switch_to(routing);
        assert_eq!(deployment.sql(SCHEMA_VERSION), if routing == WORKERS { "7" } else { "6" });
        node = deployment.serve(&SMALL_PAGES);
        assert_eq!(String::from_utf8(export(&node)), String::from_utf8(before));
        for (key, earlier) in keys.iter().flat_map(|key| (0..=round).map(move |at| (key, at))) {
            let (status, value) = increment(&node, key, &format!("{key}-{earlier}"));
            assert!(status < 300 && value == (round + 1).to_string(), "{key}: {status} {value}");
        }
    }
    assert_eq!(deployment.dump_schema(), schema);
}

#[test]
#[ignore = "needs Citus"]
fn switch_back_keeps_the_newest_record_and_switch_drops_expired_ones() {
    let mut deployment = Deployment::start(WORKERS);
    let [older, newer] = [0, 1].map(|worker| deployment.keys_on(worker, 1).remove(0));
    let node = deployment.serve(&[]);
    for key in [&older, &newer] {
        assert_eq!(increment(&node, key, "reused"), (201, "1".into()));
    }
    node.stop();

    deployment.switch_to(COORDINATOR);
    let node = deployment.serve(&[]);
    assert_eq!(increment(&node, &newer, "reused"), (201, "1".into()));
    assert_eq!(increment(&node, &older, "reused"), (422, "1".into()));
    node.stop();

    deployment.sql("UPDATE kv_requests SET stamp = stamp - 25 * 3600e6::bigint");
    deployment.switch_to(WORKERS);
    assert_eq!(deployment.sql("SELECT count(*) FROM kv_requests"), "0");
}

#[test]
#[ignore = "needs Citus"]
fn switch_needs_stopped_nodes_and_nodes_need_the_right_setting() {
    let mut deployment = Deployment::start(COORDINATOR);
    for (current, other) in [(COORDINATOR, WORKERS), (WORKERS, COORDINATOR)] {
        for (command, code) in [("serve", 2), ("doctor", 1)] {
            let output = deployment.command(&[command, "--database-routing", other], code);
            assert!(output.contains("--database-routing"), "{output}");
        }

        let node = deployment.serve(&[]);
        let output = deployment.command(&["migrate", "--database-routing", other], 2);
        assert!(output.contains("stop all nodes"), "{current}: {output}");
        succeed(&mut RespClient::connect(&node), "INCR counter");

        // This node has no chance to sign off.
        drop(node);
        deployment.switch_to(other);
    }
}

#[test]
#[ignore = "needs Citus"]
fn routed_store_with_schema_5_is_migrated() {
    let mut deployment = Deployment::start(COORDINATOR);
    deployment.switch_to(WORKERS);
    deployment.sql(crate::postgres::old_schema::RETURN_TO_SCHEMA_5);

    deployment.command(&["migrate"], 0);
    let node = deployment.serve(&[]);
    succeed(&mut RespClient::connect(&node), "HSET hash field 1; HEXPIRE hash 900 FIELDS 1 field");
    node.stop();
    deployment.switch_to(COORDINATOR);
    assert_eq!(deployment.sql(SCHEMA_VERSION), "6");
}

/// Sends each key's increment again, and checks that none of them is applied twice.
fn assert_retries_are_recognized(deployment: &Deployment, keys: &[String]) {
    let node = deployment.serve(&[]);
    for key in keys {
        assert_eq!(increment(&node, key, key), (201, "1".into()), "{key}");
    }
    node.stop();
}

/// Returns a routed store with idempotency records from before and after its switch, and their keys.
fn store_with_records() -> (Deployment, Vec<String>) {
    let mut deployment = Deployment::start(COORDINATOR);
    let keys = Vec::from_iter((0..60).map(|number| format!("key-{number}")));
    assert_retries_are_recognized(&deployment, &keys[..40]);
    deployment.switch_to(WORKERS);
    assert_retries_are_recognized(&deployment, &keys);
    (deployment, keys)
}

#[test]
#[ignore = "needs Citus"]
fn migrate_adapts_the_records_to_new_shards() {
    let (deployment, keys) = store_with_records();
    for (shards, cascades) in [(9, true), (3, false)] {
        deployment.sql(&format!(
            "SELECT alter_distributed_table('kv', shard_count := {shards}, \
             cascade_to_colocated := {cascades})"
        ));
        if !cascades {
            assert!(deployment.command(&["serve"], 2).contains("kvstore migrate"));
        }

        deployment.command(&["migrate"], 0);
        assert_retries_are_recognized(&deployment, &keys);
    }
}

#[test]
#[ignore = "needs Citus"]
fn retries_from_before_the_switch_are_recognized_after_a_split() {
    let (deployment, keys) = store_with_records();
    for key in &keys[..4] {
        deployment.sql(&format!(
            "SELECT isolate_tenant_to_new_shard('kv', '{key}'::text, 'CASCADE', 'block_writes')"
        ));
    }
    assert_retries_are_recognized(&deployment, &keys);

    deployment.command(&["migrate"], 0);
    assert_retries_are_recognized(&deployment, &keys);
}

#[test]
#[ignore = "needs Citus"]
fn dump_is_restored_with_either_routing() {
    let (source, keys) = store_with_records();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("dump");
    let mut dump = source.citus.coordinator.tool("pg_dump").expect("pg_dump");
    dump.args(["--format=custom", "--schema=public", "postgres", "--file"]).arg(&file);
    assert!(dump.status().expect("a dump").success());

    for (routing, flags) in [(WORKERS, &["--distribute"][..]), (COORDINATOR, &[])] {
        let citus = CitusCluster::start(2, &options(&[("citus.shard_count", "7")]));
        let target = Deployment { citus: citus.expect("a cluster"), routing };
        // The schema exists already, which is an error that does not stop the restore.
        let mut restore = target.citus.coordinator.tool("pg_restore").expect("pg_restore");
        restore.arg("--dbname=postgres").arg(&file).output().expect("a restore");

        let refusal = target.command(&["serve", "--database-routing", WORKERS], 2);
        assert!(refusal.contains("kvstore migrate --distribute"), "{refusal}");
        target.command(&[&["migrate"], flags].concat(), 0);
        assert_retries_are_recognized(&target, &keys);
    }
}

#[test]
#[ignore = "needs Citus"]
fn schema_name_may_need_quotes() {
    let citus = CitusCluster::start(2, &options(&[])).expect("a cluster");
    let schema = r#""My kv-Store""#;
    citus.sql(&format!("CREATE SCHEMA {schema} AUTHORIZATION kv")).expect("a schema");
    citus.sql(&format!("ALTER ROLE kv SET search_path = {schema}")).expect("a setting");

    let mut deployment = Deployment::on(citus, WORKERS);
    let keys = ["first".to_owned(), "second".to_owned()];
    for routing in [COORDINATOR, WORKERS] {
        assert_retries_are_recognized(&deployment, &keys);
        deployment.switch_to(routing);
    }
    assert_retries_are_recognized(&deployment, &keys);
}

#[test]
#[ignore = "needs Citus"]
fn node_that_was_paused_during_a_switch_says_why_it_fails() {
    let mut deployment = Deployment::start(COORDINATOR);
    for routing in [WORKERS, COORDINATOR] {
        let node = deployment.serve(&[]);
        increment(&node, "before", routing);
        node.signal(Signal::STOP);
        deployment.switch_to(routing);
        node.signal(Signal::CONT);

        eventually("the node is not ready", || {
            assert_eq!(increment(&node, "after", "after").0, 503);
            http_status(&node.http_get("/readyz")) == 503
        });
        node.wait_for("--database-routing");
    }
}
