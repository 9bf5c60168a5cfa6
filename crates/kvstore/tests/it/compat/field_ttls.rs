//! Tests hashes with field TTLs that earlier versions stored. Each set `stored/field-ttls-N/` was
//! written with data format N, and has the same files as a set of [collections](super::collections).
//! Every file contains a small hash, a paged hash, and their hidden reminders.

use std::path::PathBuf;

use kvstore_testkit::PostgresServer;

use super::{
    collections::{assert_reply, serve_cluster_node, serve_postgres, serve_standalone_copies},
    fixture_path,
    stored::{data_sets, load_dump},
};
use crate::support::{
    resp_client::RespClient,
    running::{ServerProcess, eventually},
};

/// The keys of the stored hashes, and their numbers of fields.
const HASHES: [(&str, u64); 2] = [("small", 6), ("paged", 300)];
/// The start of the year 2200 in Unix milliseconds.
const LAST_DEADLINE: u64 = 7_258_118_400_000;

/// A stored field. Its contents must never change, because the data sets contain them.
struct StoredField {
    name: String,
    value: String,
    deadline: Option<u64>,
}

/// Every third field has no TTL. The others share deadlines in pairs, and later pairs expire first.
fn fields(count: u64) -> impl Iterator<Item = StoredField> {
    (0..count).map(|number| StoredField {
        name: format!("f{number:03}"),
        value: format!("é{number:03}{}", "x".repeat(30)),
        deadline: (!number.is_multiple_of(3)).then_some(LAST_DEADLINE - number / 3),
    })
}

pub(super) fn write_field_ttls(server: &ServerProcess) {
    let mut client = RespClient::connect(server);
    for (key, count) in HASHES {
        for StoredField { name, value, deadline } in fields(count) {
            assert_eq!(client.query(&format!("HSET {key} {name} {value}")), ":1");
            if let Some(deadline) = deadline {
                let command = format!("HPEXPIREAT {key} {deadline} FIELDS 1 {name}");
                assert_eq!(client.query(&command), "[:1]");
            }
        }
    }
    assert_hashes_intact(server);
}

#[track_caller]
fn assert_hashes_intact(server: &ServerProcess) {
    for (key, count) in HASHES {
        let mut names = Vec::new();
        let mut values = Vec::new();
        let mut deadlines = Vec::new();
        for field in fields(count) {
            names.push(field.name);
            values.push(field.value);
            deadlines.push(field.deadline.map_or(":-1".into(), |deadline| format!(":{deadline}")));
        }

        let names = names.join(" ");
        assert_reply(server, &format!("HLEN {key}"), &format!(":{count}"));
        assert_reply(server, &format!("HMGET {key} {names}"), &format!("[{}]", values.join(" ")));
        assert_reply(
            server,
            &format!("HPEXPIRETIME {key} FIELDS {count} {names}"),
            &format!("[{}]", deadlines.join(" ")),
        );
    }

    // The reminders must stay hidden.
    assert_reply(server, "KEYS *", "[paged small]");
}

/// Reads the hashes, and then lets one more field of each expire.
#[track_caller]
fn assert_hashes_usable(server: ServerProcess) {
    assert_hashes_intact(&server);

    let mut client = RespClient::connect(&server);
    for (key, count) in HASHES {
        let commands = format!("HPERSIST {key} FIELDS 1 f001; HPEXPIRE {key} 1 FIELDS 1 f002");
        assert_eq!(client.query(&commands), "[:1]; [:1]");
        eventually("the field expires", || {
            client.query(&format!("HLEN {key}")) == format!(":{}", count - 1)
        });
    }
    server.stop();
}

fn sets() -> impl Iterator<Item = PathBuf> {
    data_sets("field-ttls-").into_iter().map(|set| fixture_path("stored").join(set))
}

#[test]
fn field_ttls_in_data_directories_backups_and_archives_are_intact() {
    for set in sets() {
        serve_standalone_copies(&set, assert_hashes_usable);
    }
}

#[test]
fn field_ttls_of_a_cluster_node_are_intact() {
    for set in sets() {
        serve_cluster_node(&set, assert_hashes_intact);
    }
}

#[test]
fn field_ttls_in_postgres_are_intact() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    for set in sets() {
        assert_hashes_usable(serve_postgres(&load_dump(&postgres, &set)));
    }
}
