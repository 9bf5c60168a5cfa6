//! Tests that expired fields are reclaimed without a read, and that HTTP patches keep field TTLs.

#![expect(
    clippy::indexing_slicing,
    reason = "indexing a JSON value returns null instead of panicking"
)]

use std::time::Duration;

use kvstore_testkit::Faults;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::nodes::{on_a_cluster, on_postgres};
use crate::{
    server::collections::{call, get, request},
    support::{
        backend::{Backend, test_each_backend},
        collections::{PAGED_LENGTH, add, element, flags, metric, succeed},
        resp_client::{LISTEN, RespClient},
        running::{ServerProcess, eventually, free_address, kvstore},
    },
};

const EXPIRED_FIELDS: &str = "kvstore_expired_fields_total";
const FAR_MS: &str = "4000000000000";
/// With the default settings, hashes of these lengths are inline and paged.
const LENGTHS: [usize; 2] = [2, 300];

test_each_backend!(
    fields_that_expire_after_a_crash_are_reclaimed,
    patch_keeps_the_ttls_of_other_fields_or_is_rejected,
    patch_does_not_revive_a_hash_whose_fields_have_expired,
);

/// Returns the `FIELDS` argument for the first elements of a hash.
fn first_fields(count: usize) -> String {
    format!("FIELDS {count} {}", Vec::from_iter((0..count).map(element)).join(" "))
}

/// Returns the commands that create a hash, all of whose fields expire after `millis`.
fn expiring(key: &str, length: usize, millis: u64) -> String {
    format!("{}; HPEXPIRE {key} {millis} {}", add("hash", key, 0..length), first_fields(length))
}

/// One transaction gives every hash its TTLs and its final key, so none expires before that.
fn reclaims_hashes_under_every_key(nodes: &[&ServerProcess]) {
    let last = nodes.last().expect("a node");
    let mut wire = RespClient::connect(last);
    let reclaimed = || nodes.iter().map(|node| metric(node, EXPIRED_FIELDS)).sum::<u64>();

    for length in [2, PAGED_LENGTH] {
        let before = reclaimed();
        let commands = [
            expiring("whole", length, 50),
            "COPY whole copied".into(),
            expiring("old", length, 50),
            "RENAME old renamed".into(),
            expiring("moved", length, 50),
            "MOVE moved 1".into(),
            expiring("partly", length, 50),
            "HSET partly kept 1".into(),
        ];
        succeed(&mut wire, &format!("MULTI; {}; EXEC", commands.join("; ")));

        eventually("the fields are reclaimed", || reclaimed() >= before + 5 * length as u64);
        eventually("only one key remains", || {
            wire.query("KEYS *; DBSIZE; SELECT 1; DBSIZE; SELECT 0") == "[partly]; :1; +OK; :0; +OK"
        });
        eventually("HTTP shows the rest", || {
            get(last, "kv/partly/")["value"] == json!({"kept": "1"})
        });
        succeed(&mut wire, "DEL partly");
    }
}

#[test]
fn single_node_reclaims_hashes_under_every_key() {
    let (server, _storage) = Backend::Embedded.start(&flags("200"));
    reclaims_hashes_under_every_key(&[&server]);
}

#[test]
fn cluster_reclaims_hashes_under_every_key() {
    on_a_cluster(&[reclaims_hashes_under_every_key]);
}

#[test]
fn postgres_nodes_reclaim_hashes_under_every_key() {
    on_postgres(&[reclaims_hashes_under_every_key]);
}

fn fields_that_expire_after_a_crash_are_reclaimed(backend: Backend) {
    let (mut server, storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    for length in LENGTHS {
        succeed(&mut wire, &expiring(&format!("soon{length}"), length, 1_000));
        succeed(&mut wire, &add("hash", &format!("later{length}"), 0..length));
        succeed(&mut wire, &format!("HPEXPIREAT later{length} {FAR_MS} {}", first_fields(1)));
    }
    server.signal(Signal::KILL);
    server.wait();

    let server = storage.start_at(&free_address(), &LISTEN);
    let mut wire = RespClient::connect(&server);
    eventually("the expired hashes are deleted", || wire.query("DBSIZE") == ":2");
    for length in LENGTHS {
        let times = wire.query(&format!("HPEXPIRETIME later{length} {}", first_fields(2)));
        assert_eq!(times, format!("[:{FAR_MS} :-1]"));
    }
}

/// The first server is killed at once, so the second one normally finds all fields still stored.
#[test]
fn full_disk_does_not_stop_the_reclaiming() {
    let (mut server, storage) = Backend::Embedded.start(&LISTEN);
    let mut commands = Vec::new();
    for length in LENGTHS {
        commands.push(expiring(&format!("whole{length}"), length, 1_500));
        commands.push(expiring(&format!("partly{length}"), length, 1_500));
        commands.push(format!("HSET partly{length} kept 1"));
    }
    succeed(&mut RespClient::connect(&server), &format!("MULTI; {}; EXEC", commands.join("; ")));
    server.signal(Signal::KILL);
    server.wait();

    let full = [&LISTEN[..], &["--free-space-floor-mb", "1000000000"]].concat();
    let server = storage.start_at(&free_address(), &full);
    let mut wire = RespClient::connect(&server);
    assert!(wire.query("HSET new a 1").starts_with("-OOM"));

    eventually("the expired hashes are deleted", || wire.query("DBSIZE") == ":2");
    for length in LENGTHS {
        // Only a response that omits no stored field has an ETag.
        eventually("the other hash has lost its expired fields", || {
            let response = server.http_get(&format!("/kv-store/v1/kv/partly{length}/"));
            response.contains("etag:") && response.contains(r#"{"kept":"1"}"#)
        });
    }
}

/// Clients can have many more writes in one sync than fit into one bundle of transactions. The
/// deletion only keeps up with them if its transactions share syncs in the same way.
#[test]
fn many_hashes_share_each_sync_of_their_deletion() {
    const HASHES: u64 = 4_096;
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "node");
    let mut command = kvstore(&["serve", "--listen", &free_address(), "--data-dir"]);
    command.arg(dir.path().join("data")).args(LISTEN);
    command.envs(faults.environment().expect("a library"));
    let server = ServerProcess::start_command(command);

    let commands = (0..HASHES).map(|number| format!("HSETEX h{number} EX 600 FIELDS 1 f 1"));
    succeed(&mut RespClient::connect(&server), &Vec::from_iter(commands).join("; "));
    let syncs_before = metric(&server, "kvstore_committer_groups_total");

    faults.slow_syncs(Duration::from_millis(300));
    faults.shift_clock(800);
    eventually("the fields are reclaimed", || metric(&server, EXPIRED_FIELDS) == HASHES);
    let syncs = metric(&server, "kvstore_committer_groups_total") - syncs_before;
    assert!(syncs <= HASHES / 170, "{syncs} syncs");
}

fn patch_keeps_the_ttls_of_other_fields_or_is_rejected(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    let read_times = format!("HPEXPIRETIME h {}", first_fields(3));

    for length in [3, 300] {
        succeed(&mut wire, &format!("DEL h; {}", add("hash", "h", 0..length)));
        succeed(&mut wire, &format!("HPEXPIREAT h {FAR_MS} {}", first_fields(3)));

        let many: serde_json::Map<_, _> =
            (0..12_000).map(|n| (n.to_string(), "v".into())).collect();
        for patch in [
            json!({"merge": {"number": 1}}),
            json!({"merge": {"nested": {"a": "b"}}}),
            json!({"merge": many}),
        ] {
            let response = request(&server, "PATCH kv/h/", "", &patch);
            assert!(response.contains(" 409 ") && response.contains("TTLs"), "{response}");
        }
        call(&server, "PATCH kv/h/", &json!({"ttl": 3_600}));
        assert_eq!(wire.query(&read_times), format!("[:{FAR_MS} :{FAR_MS} :{FAR_MS}]"));

        let merge = json!({element(1): "changed", element(2): null, "new": "é"});
        let patched = call(&server, "PATCH kv/h/", &json!({ "merge": merge }));
        assert_eq!(patched, get(&server, "kv/h/"));
        assert_eq!(wire.query(&read_times), format!("[:{FAR_MS} :-1 :-2]"));
        assert_eq!(wire.query("HGET h new; PERSIST h"), "é; :1");

        // Without a field TTL, the hash accepts any patch again.
        call(&server, "PATCH kv/h/", &json!({"merge": {element(0): null}}));
        call(&server, "PATCH kv/h/", &json!({"merge": {"number": 1}}));
        assert_eq!(get(&server, "kv/h/")["value"]["number"], 1);
    }
}

/// The patch normally arrives before the hash is reclaimed, and must get the same response as after.
fn patch_does_not_revive_a_hash_whose_fields_have_expired(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);

    for length in LENGTHS {
        succeed(&mut wire, &format!("MULTI; {}; EXEC", expiring("h", length, 20)));
        eventually("the fields expire", || wire.query("HLEN h") == ":0");

        for patch in [json!({"ttl": 900}), json!({"merge": {"new": "1"}})] {
            let response = request(&server, "PATCH kv/h/", "", &patch);
            assert!(response.contains(" 404 "), "{response}");
        }
    }
}
