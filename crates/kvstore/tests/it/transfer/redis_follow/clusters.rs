//! Imports the masters of a Redis Cluster into one store.

use kvstore_testkit::{RedisServer, free_port};

use super::{Move, documented_url, restricted_url};
use crate::support::{collections::succeed, resp_client::RespClient, running::eventually};

const ONE_MASTER: [&str; 2] = ["--accept-loss", "other-masters"];

/// The source of `servers` has the key `b` in slot 3300, and the other master has `a` in slot 15495.
struct TwoMasters {
    servers: Move,
    other: RedisServer,
    other_wire: RespClient,
}

impl TwoMasters {
    fn start(start: fn(&[&str]) -> anyhow::Result<RedisServer>) -> Self {
        let [(first, _), (other, bus)] = [(); 2].map(|()| {
            let bus = free_port().expect("a port is free").to_string();
            let timeout = ["--cluster-node-timeout", "300000"];
            let flags =
                [&["--cluster-enabled", "yes", "--cluster-port", &bus][..], &timeout].concat();
            (start(&flags).expect("Redis starts"), bus)
        });
        let mut servers = Move::from(first);
        let mut other_wire = RespClient::connect_to_port(other.port());

        succeed(&mut other_wire, "CLUSTER ADDSLOTSRANGE 8192 16383");
        let meet = format!("CLUSTER MEET 127.0.0.1 {} {bus}", other.port());
        succeed(&mut servers.source, &format!("CLUSTER ADDSLOTSRANGE 0 8191; {meet}"));
        eventually("the cluster accepts writes", || {
            servers.source.query("SET b 1") == "+OK" && other_wire.query("SET a 1") == "+OK"
        });
        Self { servers, other, other_wire }
    }
}

#[test]
fn each_master_checks_only_its_own_slots() {
    let TwoMasters { mut servers, other, mut other_wire } = TwoMasters::start(RedisServer::start);
    let urls = [documented_url(&servers.redis), documented_url(&other)];
    for url in &urls {
        servers.spawn(url, &ONE_MASTER).expect_exit(0);
    }

    let imports = urls.each_ref().map(|url| servers.follow(url, &ONE_MASTER));
    succeed(&mut servers.source, "SET {b}2 1");
    succeed(&mut other_wire, "SET {a}2 1; DEL a");
    for import in imports {
        import.finish(0);
    }
    assert_eq!(servers.target.query("KEYS *"), "[b {a}2 {b}2]");

    succeed(&mut servers.source, "DEL {b}2");
    assert!(servers.spawn(&urls[0], &ONE_MASTER).expect_exit(2).contains("{b}2"));
    servers.spawn(&urls[1], &ONE_MASTER).expect_exit(0);
}

#[test]
fn moved_slot_stops_the_import_and_keeps_the_copy() {
    let TwoMasters { mut servers, other, mut other_wire } = TwoMasters::start(RedisServer::start);
    let flags = [&ONE_MASTER[..], &["--skip-invalid"]].concat();
    let import = servers.follow(&documented_url(&servers.redis), &flags);

    let (from, to) = (servers.source.query("CLUSTER MYID"), other_wire.query("CLUSTER MYID"));
    succeed(&mut other_wire, &format!("CLUSTER SETSLOT 3300 IMPORTING {from}"));
    succeed(&mut servers.source, &format!("CLUSTER SETSLOT 3300 MIGRATING {to}"));
    succeed(&mut servers.source, &format!("MIGRATE 127.0.0.1 {} b 0 60000", other.port()));

    assert!(import.finish(2).contains("suspend resharding"));
    assert_eq!(servers.target.query("GET b"), "1");
}

#[test]
fn master_of_running_valkey_is_recognized_without_info() {
    let masters = TwoMasters::start(RedisServer::start_valkey);
    let url = restricted_url(&masters.servers.redis);
    assert!(masters.servers.spawn(&url, &[]).expect_exit(2).contains("import from each master"));
}
