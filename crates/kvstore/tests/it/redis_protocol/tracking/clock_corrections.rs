//! A client that has cached something as missing is invalidated when a corrected clock revives it.

use kvstore_testkit::Faults;
use tempfile::TempDir;

use super::caching_client::{CachingClient, EVERYTHING};
use crate::support::{
    collections::succeed,
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, free_address, kvstore},
};

const DAY_SECONDS: i64 = 86_400;

/// Each read, with its reply while the clock is ahead.
const READS: [(&str, &str); 5] = [
    ("GET key", "nil"),
    ("LLEN list", ":0"),
    ("HGET hash field", "nil"),
    ("HKEYS mixed", "[lasting]"),
    ("EVAL return(redis.call('EXISTS','key')) 0", ":0"),
];

#[test]
fn caches_are_emptied_when_the_store_clock_moves_back() {
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "server");
    let start = || {
        let mut command = kvstore(&["serve", "--listen", &free_address(), "--data-dir"]);
        command.arg(dir.path().join("data")).args(LISTEN);
        command.envs(faults.environment().expect("the fault library"));
        ServerProcess::start_command(command)
    };

    let server = start();
    succeed(
        &mut RespClient::connect(&server),
        "SET key 1 EX 3600; RPUSH list 1; EXPIRE list 3600; HSETEX hash EX 3600 FIELDS 1 field 1; \
         HSET mixed lasting 1; HSETEX mixed EX 3600 FIELDS 1 field 1",
    );
    server.stop();

    faults.shift_clock(DAY_SECONDS);
    let server = start();
    let mut clients = Vec::new();
    for options in ["", "OPTOUT NOLOOP", "BCAST", "BCAST PREFIX key PREFIX list PREFIX hash"] {
        for (read, reply) in READS {
            let mut client = CachingClient::connect(&server, options);
            assert_eq!(client.query(read), reply, "{options}: {read}");
            assert!(!client.invalidated.contains(&EVERYTHING.into()), "{options}: {read}");
            clients.push(client);
        }
    }

    faults.shift_clock(0);
    for client in &mut clients {
        client.wait_for(EVERYTHING);
        assert_eq!(client.query("GET key; LLEN list; HGET hash field"), "1; :1; 1");
    }
}
