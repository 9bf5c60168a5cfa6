//! Tests that a command reaches all keys of its database, and none of another database.

use std::collections::BTreeSet;

use crate::support::{
    backend::{Backend, test_each_backend},
    collections::succeed,
    resp_client::{LISTEN, RespClient, assert_starts_with, start},
    running::text,
};

test_each_backend!(database_0_refuses_the_names_of_other_databases, random_key_can_be_any_key);

const REFUSAL: &str = "-ERR in database 0, a key cannot start with db";

/// Commands that use the name `@` in each way in which a name can reach the store.
const COMMANDS: [&str; 31] = [
    "GET @",
    "GET text; GET @; GET text",
    "SET @ new",
    "SET first 1; SET @ new; SET last 1",
    "SET @ new NX",
    "MSET partial 1 @ new",
    "MGET text @",
    "INCR @",
    "EXPIRE @ 900",
    "EXISTS @",
    "TYPE @",
    "DEL text @",
    "HSET @ field 1",
    "LRANGE @ 0 -1",
    "WATCH @",
    "RENAME text @",
    "RENAME @ taken",
    "COPY text @ REPLACE",
    "SELECT 2; SET text 1; COPY text @ DB 0 REPLACE",
    "SELECT 2; SET @ 1; MOVE @ 0",
    "SORT names BY nosort GET *",
    "SORT names BY *->field",
    "SORT names ALPHA STORE @",
    "SUNIONSTORE @ absent",
    "BLPOP @ 0",
    "BLMOVE names @ LEFT LEFT 0",
    "XREAD BLOCK 0 STREAMS @ $",
    "EVAL return(redis.pcall('DEL',KEYS[1])) 1 @",
    "EVAL return(redis.pcall('GET',ARGV[1])) 0 @",
    "SUBSCRIBE __keyspace@0__:@",
    "PSUBSCRIBE __keyspace@0__:@*",
];

fn database_0_refuses_the_names_of_other_databases(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SELECT 1; SET jobs kept; SELECT 15; SET jobs kept; SELECT 0; SET text 1");

    let long_name = format!("db1:{}", "é".repeat(300));
    for name in ["db1:jobs", "db15:jobs", "db1:", &long_name] {
        succeed(&mut wire, &format!("DEL names; RPUSH names {name}"));

        for commands in COMMANDS {
            let commands = commands.replace(" @", &format!(" {name}"));
            let commands = commands.replace(":@", &format!(":{name}"));
            let replies = RespClient::connect(&server).query(&commands);
            assert_eq!(replies.matches(REFUSAL).count(), 1, "{commands}: {replies}");
        }

        let block = wire.query(&format!("MULTI; DEL {name}; EXEC"));
        assert!(block.contains(REFUSAL), "{block}");
        let large_delete = format!("DEL {}{name}", "text ".repeat(11_000));
        assert_starts_with(&wire.query(&large_delete), REFUSAL);
    }

    let over_http = text(&server.client(&["redis", "DEL", "db1:jobs"], b"").stderr);
    assert!(over_http.contains("a key cannot start with db1:"), "{over_http}");

    assert_eq!(wire.query("KEYS *"), "[first last names text]");
    for database in [1, 15] {
        let replies = wire.query(&format!("SELECT {database}; KEYS *; GET jobs; TTL jobs"));
        assert_eq!(replies, "+OK; [jobs]; kept; :-1");
    }
}

#[test]
fn similar_names_and_other_databases_are_not_restricted() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);

    for name in ["db0:a", "db01:a", "db16:a", "db1", "db1a:", "DB1:a", "adb1:"] {
        assert_eq!(wire.query(&format!("SET {name} 1; GET {name}; DEL {name}")), "+OK; 1; :1");
    }
    assert_eq!(wire.query("SELECT 2; SET db1:a 1; KEYS *"), "+OK; +OK; [db1:a]");
    succeed(&mut wire, "SUBSCRIBE __keyspace@2__:db1:a");
}

fn random_key_can_be_any_key(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let mut wire = RespClient::connect(&server);

    // Database 1 is stored between the two groups of database 0.
    wire.fill((0..10_000).map(|number| format!("a:{number:04}")));
    wire.fill((0..1_000).map(|number| format!("é:{number:03}")));
    succeed(&mut wire, "SELECT 1");
    wire.fill((0..1_000).map(|number| format!("other:{number}")));
    succeed(&mut wire, "SELECT 0");

    // Each half of a group gets about a fifth of the picks or more.
    let mut halves = BTreeSet::new();
    for _ in 0..300 {
        let name = wire.query("RANDOMKEY");
        let (group, number) = name.split_once(':').expect("a name");
        halves.insert((group.to_owned(), number >= "5"));
        if halves.len() == 4 {
            break;
        }
    }

    let groups = Vec::from_iter(halves.iter().map(|(group, _)| group.as_str()));
    assert_eq!(groups, ["a", "a", "é", "é"]);
}
