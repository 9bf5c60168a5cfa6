//! Tests reads and writes of keys that are not cached, and what the cache's metrics say about them.

use tempfile::TempDir;

use crate::support::{
    collections::{metric, succeed},
    resp_client::{LISTEN, RespClient},
    running::ServerProcess,
};

/// These counts are on both sides of the limits at which a request is read or divided differently.
const COUNTS: [usize; 6] = [2, 16, 17, 100, 129, 900];

/// Returns a store with enough keys for each count, after a restart that has emptied its caches.
fn cold_store(dir: &TempDir) -> ServerProcess {
    let server = ServerProcess::start(dir.path(), &LISTEN);
    let mut wire = RespClient::connect(&server);
    for count in COUNTS {
        for group in ["a", "b"] {
            succeed(&mut wire, &format!("MSET {}", each(group, count, " ", "KEY value-of-KEY")));
        }
    }
    server.stop();
    ServerProcess::start(dir.path(), &LISTEN)
}

/// Repeats `template` for each key of a group, in an order that differs from the keys' own.
fn each(group: &str, count: usize, separator: &str, template: &str) -> String {
    let key = |number| format!("{group}:{count}:{}", number * 7 % count);
    let texts = (0..count).map(|number| template.replace("KEY", &key(number)));
    texts.collect::<Vec<_>>().join(separator)
}

#[test]
fn each_key_is_one_miss_at_its_first_read_and_one_hit_at_its_second() {
    let dir = TempDir::new().expect("a directory");
    let server = cold_store(&dir);
    let mut wire = RespClient::connect(&server);
    let misses = || metric(&server, "kvstore_entry_cache_misses_total");
    let hits = || metric(&server, "kvstore_entry_cache_hits_total");

    for count in COUNTS {
        let mget = format!("MGET {}", each("a", count, " ", "KEY"));
        let mget_reply = format!("[{}]", each("a", count, " ", "value-of-KEY"));
        let pipeline = each("b", count, "; ", "GET KEY");
        let pipeline_replies = each("b", count, "; ", "value-of-KEY");

        for (commands, replies) in [(mget, mget_reply), (pipeline, pipeline_replies)] {
            let misses_before = misses();
            assert_eq!(wire.query(&commands), replies);
            assert_eq!(misses() - misses_before, count as u64, "{commands:.20}");

            // The server's own reads of its tokens are hits too.
            let hits_before = hits();
            assert_eq!(wire.query(&commands), replies);
            assert!(hits() - hits_before >= count as u64, "{commands:.20}");
            assert_eq!(misses() - misses_before, count as u64, "{commands:.20}");
        }
    }
    server.stop();
}

/// The replies fill the socket's buffer many times, so the pipeline is read in many parts.
#[test]
fn cold_pipeline_of_long_values_counts_each_key_once() {
    const COUNT: usize = 200;
    for value_bytes in [1_000, 2_500, 10_000] {
        let dir = TempDir::new().expect("a directory");
        let value = "v".repeat(value_bytes);
        let server = ServerProcess::start(dir.path(), &LISTEN);
        let pairs = each("a", COUNT, " ", &format!("KEY {value}"));
        succeed(&mut RespClient::connect(&server), &format!("MSET {pairs}"));
        server.stop();

        let server = ServerProcess::start(dir.path(), &LISTEN);
        let mut wire = RespClient::connect(&server);
        let misses = || metric(&server, "kvstore_entry_cache_misses_total");
        let hits = || metric(&server, "kvstore_entry_cache_hits_total");
        let misses_before = misses();
        let hits_before = hits();

        assert!(wire.query(&each("a", COUNT, "; ", "GET KEY")) == each("a", COUNT, "; ", &value));
        assert_eq!(misses() - misses_before, COUNT as u64, "{value_bytes} bytes");
        // The server's own reads of its tokens are hits.
        assert!(hits() - hits_before < COUNT as u64 / 4, "{value_bytes} bytes");
        server.stop();
    }
}

#[test]
fn batch_finds_the_version_of_each_key_that_it_overwrites() {
    let dir = TempDir::new().expect("a directory");
    let server = cold_store(&dir);
    let mut wire = RespClient::connect(&server);
    for count in COUNTS {
        succeed(&mut wire, &format!("MSET {}", each("a", count, " ", "KEY again KEY:new first")));
    }

    let page = server.http_get("/kv-store/v1/kv/?prefix=a:&limit=10000");
    let total: usize = COUNTS.iter().sum();
    assert_eq!(page.matches(r#""value":"again","version":2,"#).count(), total, "{page:.600}");
    assert_eq!(page.matches(r#""value":"first","version":1,"#).count(), total);
    server.stop();
}

#[test]
fn lookup_in_a_large_collection_misses_each_part_once() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(dir.path(), &LISTEN);
    let members = each("member", 5_000, " ", "1 KEY");
    succeed(&mut RespClient::connect(&server), &format!("ZADD board {members}"));
    server.stop();

    let server = ServerProcess::start(dir.path(), &LISTEN);
    let mut wire = RespClient::connect(&server);
    assert_eq!(wire.query("ZCARD board"), ":5000");
    let misses_before = metric(&server, "kvstore_entry_cache_misses_total");
    for number in 0..200 {
        assert_eq!(wire.query(&format!("ZSCORE board member:5000:{number}")), "1");
    }
    assert_eq!(metric(&server, "kvstore_entry_cache_misses_total") - misses_before, 200);
    server.stop();
}
