//! Compares the commands for field TTLs and the Lua library with Redis 8, which `make deps-redis-8`
//! installs.

use kvstore_testkit::RedisServer;

use super::{
    compare,
    generator::CommandMix,
    lua_library::{compare_library, compare_scripts},
};
use crate::support::resp_client::{RespClient, SMALL_PAGES, port, start};

/// Each pipeline starts with the hash `h`, in which only the field `t` has a TTL.
const FIXED_PIPELINES: &[&str] = &[
    "HPEXPIREAT h 70368744177663 FIELDS 1 a; HEXPIREAT h 70368744177 FIELDS 1 b; \
     HPEXPIRETIME h FIELDS 2 a b; HEXPIRETIME h FIELDS 2 a b; HPEXPIRE h 70368744177000 FIELDS 1 a",
    "HPEXPIREAT h 4102444800001 FIELDS 1 a; HEXPIRETIME h FIELDS 2 a t",
    "HEXPIRE h 9000 FIELDS 2147483647 a; HEXPIRE h 9000 FIELDS 2147483648 a; \
     HGETEX h FIELDS 2147483648 a; HSETEX h FIELDS 2147483647 a b; HTTL h FIELDS 2147483648 a",
    "HEXPIRE h 9000 NX NX NX; HEXPIRE h 9000 NX FIELDS 1; HGETEX h EX 9000 PERSIST; \
     HGETEX h FIELDS 1 a EX; HSETEX h FNX EX 9000 FIELDS",
    "HSET h FIELDS 1 NX 2; HEXPIRE h 9000 FIELDS 2 FIELDS NX NX; HGETDEL h FIELDS 2 FIELDS FIELDS",
    "SADD s a; ZADD z 1 a; SSCAN s 0 NOVALUES; ZSCAN z 0 NOVALUES; SCAN 0 NOVALUES; \
     HSCAN h 0 NOVALUES COUNT; HSCAN h 0 TYPE hash; HSCAN absent 0 NOVALUES",
    "MOVE h 1; EXISTS h; SELECT 1; HPEXPIRETIME h FIELDS 2 a t; COPY h c DB 0; SELECT 0; \
     HPEXPIRETIME c FIELDS 2 a t",
    "GET h; STRLEN h; GETRANGE h 0 1; GETDEL h; GETEX h PERSIST; GETSET h 1; SET h 1 GET; MGET h; \
     APPEND h 1; INCR h; GETBIT h 0; BITCOUNT h; PFCOUNT h; LLEN h; HLEN h; SET h 1; GET h",
    "WATCH h; HPERSIST h FIELDS 1 a; HEXPIRE h 9000 NX FIELDS 1 t; HGETEX h FIELDS 1 t; MULTI; \
     EXEC; WATCH h; HEXPIRE h 9000 FIELDS 1 t; MULTI; EXEC",
    "COMMAND GETKEYS HSETEX k FIELDS 1 a b; COMMAND GETKEYS HTTL k FIELDS 1 a",
];

#[test]
fn fixed_pipelines_match() {
    let (server, _dir) = start(&[]);
    let redis = RedisServer::start_version_8(&[]).expect("Redis");
    let mut ours = RespClient::connect(&server);
    let mut theirs = RespClient::connect_to_port(redis.port());

    for pipeline in FIXED_PIPELINES {
        let commands =
            format!("FLUSHALL; HSET h a 1 b 2 t 3; HEXPIREAT h 4102444800 FIELDS 1 t; {pipeline}");
        assert_eq!(ours.query(&commands), theirs.query(&commands), "{pipeline}");
    }
}

#[test]
fn every_lua_function_matches() {
    compare_library(&RedisServer::start_version_8(&[]).expect("Redis"));
}

/// Redis 7.0 sends such numbers with 17 digits.
#[test]
fn numbers_reach_commands_as_the_same_text() {
    let script = "local texts = {} \
        for i, n in ipairs({0.1, 1/3, 1e-7, 12345.6789012, 2^62, 5e18, 2^63, 1e21, -1/0, 0 * -1}) do \
        texts[i] = redis.call('ECHO', n) end return texts";
    compare_scripts(&RedisServer::start_version_8(&[]).expect("Redis"), &[script]);
}

/// Sends this many random commands, half of them in RESP2 and half in RESP3.
fn compare_field_ttls(settings: &[&str], first_seed: u64, commands: usize) {
    let (server, _dir) = start(&[settings, &["--collect-every-ms", "200"]].concat());
    for (version, seed) in [("2", first_seed), ("3", first_seed + 1)] {
        let length = compare(port(&server), version, CommandMix::FieldTtls, seed, commands / 2);
        assert!(length > 128, "the largest hash reached only {length} fields");
    }
}

#[test]
fn random_field_ttls_match_with_default_pages() {
    compare_field_ttls(&[], 201, 6_000);
}

#[test]
fn random_field_ttls_match_with_small_pages() {
    compare_field_ttls(&SMALL_PAGES, 203, 4_000);
}

#[test]
#[ignore = "takes minutes; run it with `make test-redis`"]
fn long_run_of_field_ttls_matches_with_default_pages() {
    compare_field_ttls(&[], 205, 100_000);
}

#[test]
#[ignore = "takes minutes; run it with `make test-redis`"]
fn long_run_of_field_ttls_matches_with_small_pages() {
    compare_field_ttls(&SMALL_PAGES, 207, 70_000);
}

#[test]
#[ignore = "takes minutes; run it with `make test-redis`"]
fn long_run_of_field_ttls_matches_if_only_ttls_make_a_hash_paged() {
    compare_field_ttls(&["--hash-document-max-kb", "0"], 209, 30_000);
}
