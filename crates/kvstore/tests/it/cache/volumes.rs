//! Tests a cache that shares a small volume with durable data.

use std::{io::Write as _, thread};

use super::{KIB, MIB, count, key, metric, set, write};
use crate::support::{
    collections::succeed,
    noise::noise,
    resp_client::RespClient,
    running::{ServerProcess, eventually, put},
    volume::SmallVolume,
};

const LARGE: usize = 512 * KIB;

/// Starts a server that leaves about 100 MiB to its data by default.
pub(crate) fn start(settings: &[(&str, &str)]) -> (ServerProcess, SmallVolume) {
    let small = [
        ("KVSTORE_CACHE_PREFIX", "cache:"),
        ("KVSTORE_FREE_SPACE_FLOOR_MB", "96"),
        ("KVSTORE_CHANGES_KEPT_MB", "16"),
    ];
    SmallVolume::start_with_size(640, &[&small, settings].concat())
}

#[test]
fn cache_fires_no_alert_and_gives_way_to_durable_data() {
    let (server, volume) = start(&[]);
    let mut wire = RespClient::connect(&server);

    thread::scope(|scope| {
        let caching =
            scope.spawn(|| write(&mut RespClient::connect(&server), "cache:", 0..1_300, LARGE));
        for number in (0..).take_while(|_| !caching.is_finished()) {
            write(&mut wire, "small:", number..number + 1, 100);
            let alert_bytes = 2 * metric(&server, "disk_threshold_bytes") as u64;
            assert!(volume.free_bytes() >= alert_bytes, "{} bytes are free", volume.free_bytes());
        }
    });
    let cached = count(&mut wire, "cache:", 0..1_300);
    assert!(cached * LARGE >= 60 * MIB, "{cached} entries are left");

    write(&mut wire, "order:", 0..120, LARGE);
    eventually("the cache shrinks", || count(&mut wire, "cache:", 0..1_300) * LARGE < 50 * MIB);
    assert_eq!(count(&mut wire, "cache:", 1_280..1_300), 20);
    assert_eq!(count(&mut wire, "order:", 0..120), 120);
}

#[test]
fn durable_data_gets_the_space_of_an_oversized_cache() {
    // The first rejected order shows how many fit without a cache.
    let fill = |server: &ServerProcess| {
        let mut wire = RespClient::connect(server);
        let mut store = |number: usize| {
            wire.call(&[b"SET", key("order:", number).as_bytes(), &noise(number as u64, LARGE)])
        };
        (0..).take_while(|number| store(*number).to_string() == "+OK").count()
    };
    let without_cache = fill(&start(&[("KVSTORE_CACHE_PREFIX", "")]).0);

    let (server, _volume) = start(&[("KVSTORE_CACHE_MAX_MB", "100000")]);
    let mut wire = RespClient::connect(&server);
    write(&mut wire, "cache:", 0..500, LARGE);
    assert!(count(&mut wire, "cache:", 0..500) * LARGE >= 60 * MIB);

    // The log's files make the count vary by up to one of them.
    let with_cache = fill(&server);
    assert!(with_cache + 128 >= without_cache, "{with_cache} of {without_cache} orders fit");
    assert_eq!(count(&mut wire, "cache:", 0..500), 0);
}

#[test]
fn cache_writes_fail_first_if_another_program_takes_the_space() {
    let (server, volume) = start(&[]);
    let mut wire = RespClient::connect(&server);
    write(&mut wire, "cache:", 0..20, LARGE);

    volume.set_free_bytes(160 * MIB as u64);
    eventually("cache writes fail", || wire.query("SET cache:new 1").starts_with("-OOM"));
    assert_eq!(count(&mut wire, "cache:", 0..20), 0);
    assert!(!put(server.address(), "cache:new", b"1", std::time::Duration::from_secs(90)));

    assert_eq!(server.health("/status"), "degraded");
    assert!(server.health("/storage/problem").to_string().contains("--cache-prefix"));

    // A pipeline and a shared commit must not let one kind of write decide for the other.
    for (cache, durable) in [("SET cache:a 1", "SET a 1"), ("HSET cache:h f v", "RPUSH jobs job")] {
        let replies = wire.query(&format!("{cache}; {durable}; {cache}; {durable}"));
        let is_rejected: Vec<_> = replies
            .split("; ")
            .filter(|reply| reply.starts_with(['-', '+', ':']))
            .map(|reply| reply.starts_with("-OOM"))
            .collect();
        assert_eq!(is_rejected, [true, false, true, false], "{replies}");
    }
    thread::scope(|scope| {
        for command in ["RPUSH cache:list 1", "RPUSH jobs 1"].repeat(4) {
            let mut wire = RespClient::connect(&server);
            scope.spawn(move || {
                for _ in 0..100 {
                    let reply = wire.query(command);
                    assert_eq!(reply.starts_with("-OOM"), command.contains("cache"), "{reply}");
                }
            });
        }
    });
    succeed(&mut wire, "MULTI; SET order 1; SET cache:order 1; EXEC; DEL cache:order");
    assert_eq!(wire.query("GET order"), "1");

    volume.set_free_bytes(640 * MIB as u64);
    eventually("cache writes resume", || wire.query("SET cache:new 1") == "+OK");
}

#[test]
fn cache_is_not_emptied_while_a_backup_blocks_compactions() {
    let (server, _volume) = start(&[("KVSTORE_TIME_LIMITS", "production")]);
    let mut wire = RespClient::connect(&server);
    write(&mut wire, "cache:", 0..180, LARGE);

    // The download is never read, so the server keeps its checkpoint.
    let mut backup = server.connect();
    backup.write_all(b"GET /kv-store/v1/backup/ HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    backup.peek(&mut [0]).unwrap();

    thread::scope(|scope| {
        let caching = scope.spawn(|| {
            let mut wire = RespClient::connect(&server);
            for number in 180..500 {
                let entry = set(&key("cache:", number), noise(number as u64, LARGE));
                wire.pipeline(&[entry]).expect("replies");
            }
        });

        eventually("cache writes wait", || metric(&server, "eviction_delayed_writes_total") > 0);
        for number in 0..2_000 {
            write(&mut wire, "order:", number..number + 1, 100);
            assert!(count(&mut wire, "cache:", 0..500) * LARGE >= 50 * MIB);
        }
        drop(backup);
        caching.join().unwrap();
    });
    assert_eq!(count(&mut wire, "cache:", 499..500), 1);
}
