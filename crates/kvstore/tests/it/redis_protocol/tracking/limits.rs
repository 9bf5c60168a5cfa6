//! The memory for tracking is bounded, and reaching a limit never leaves a key stale.

use std::collections::HashSet;

use super::caching_client::{CachingClient, EVERYTHING};
use crate::support::{
    collections::metric,
    resp_client::{RespClient, assert_starts_with, start},
    running::{PRODUCTION_LIMITS, eventually},
};

fn tracked_keys(wire: &mut RespClient) -> usize {
    let info = wire.query("INFO stats");
    let count = info.lines().find_map(|line| line.strip_prefix("tracking_total_keys:"));
    count.expect("the field").parse().expect("a number")
}

#[test]
fn full_table_invalidates_the_keys_that_it_forgets() {
    for (setting, padding, count) in [(100, 0, 1_000), (0, 200, 40_000)] {
        let (server, _dir) = start(&["--memory-mb", "128"]);
        let mut admin = RespClient::connect(&server);
        assert_eq!(admin.query(&format!("CONFIG SET tracking-table-max-keys {setting}")), "+OK");

        let mut client = CachingClient::connect(&server, "");
        let names = Vec::from_iter((0..count).map(|number| format!("{number:0padding$}")));
        for chunk in names.chunks(100) {
            client.query(&format!("MGET {}", chunk.join(" ")));
        }
        client.query("PING");

        let kept = tracked_keys(&mut admin);
        assert!(kept > 0 && kept < count, "{kept}");
        let forgotten: HashSet<&String> = client.invalidated.iter().collect();
        assert_eq!(forgotten, names[..count - kept].iter().collect());
    }
}

#[test]
fn client_that_does_not_read_costs_no_memory_and_loses_no_invalidation() {
    let (server, _dir) = start(&[]);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "BCAST");

    // The names are more than the socket's buffers and the queue can hold together.
    writer.fill((0..100_000).map(|number| format!("{number:0200}")));
    client.wait_for(EVERYTHING);
}

#[test]
fn connection_that_cannot_take_its_invalidations_is_closed() {
    let (server, _dir) = start(&PRODUCTION_LIMITS);
    let mut writer = RespClient::connect(&server);
    let mut client = CachingClient::connect(&server, "");
    writer.query("SETRANGE large 8000000 x");

    // The client reads its replies too slowly, but fast enough to avoid the timeout for sending.
    client.query("GET k");
    client.send(&["GET large"; 200].join("; ")).expect("sent");
    client.receive().expect("a reply");
    writer.query("SET k 1");

    let dropped = "kvstore_connections_dropped_total{reason=\"late_invalidation\"}";
    eventually("the connection is closed", || metric(&server, dropped) == 1);
}

#[test]
fn prefixes_are_limited() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    let many: String = (0..300).map(|number| format!(" PREFIX {number:04}")).collect();
    for prefixes in [many, format!(" PREFIX {}", "p".repeat(20_000))] {
        let reply = wire.query(&format!("CLIENT TRACKING ON BCAST{prefixes}"));
        assert_starts_with(&reply, "-ERR a connection can track at most");
    }
}
