//! Tests that the log reports, once each, the problems that an application may hide.

use crate::support::resp_client::{RespClient, start};

#[test]
fn each_problem_is_logged_once_with_its_setting() {
    let text = |bytes| "x".repeat(bytes);
    let value = text(1_001);
    let small = "--max-value-bytes 1000 --max-body-bytes 5000";
    let other = "--memory-mb 128 --redis-protect-db0";
    let cases = [
        (small, format!("SET k {value}"), "--max-value-bytes"),
        (small, format!("MULTI; RPUSH k {value}; EXEC"), "--max-value-bytes"),
        (small, format!("HSET k f {value}"), "--max-value-bytes"),
        (small, format!("PUBLISH k {value}"), "--max-value-bytes"),
        (small, format!("EVAL redis.pcall('SET','k',ARGV[1]) 0 {value}"), "--max-value-bytes"),
        (small, "SETRANGE k 1000 x".into(), "--max-value-bytes"),
        (small, "SETBIT k 8000 1".into(), "--max-value-bytes"),
        (small, format!("SET k {}", text(5_000)), "--max-body-bytes"),
        (
            small,
            format!("MULTI{}; EXEC", format!("; SET k {}", text(900)).repeat(9)),
            "exceed max_body_bytes",
        ),
        (other, format!("RPUSH k {}", text(12 << 20)), "raise --memory-mb"),
        (other, "SET k 1; FLUSHALL".into(), "--redis-protect-db0=false"),
        (other, "SELECT 16".into(), "DB index"),
        (other, format!("GET {}", text(2 << 20)), "keys can have at most"),
        (other, format!("KEYS {}", text(1 << 20)), "pattern must not exceed"),
        (other, "SUBSCRIBE __keyevent@0__:hset".into(), "never sent"),
        (other, "PSUBSCRIBE __keyevent@*:z*".into(), "never sent"),
    ];
    for (flags, commands, expected) in cases {
        let (server, _dir) = start(&Vec::from_iter(flags.split(' ')));
        for _ in 0..2 {
            // The server closes the connection after some of these errors.
            let _ = RespClient::connect(&server).try_query(&commands);
        }
        let log = server.stop();
        assert_eq!(log.matches(expected).count(), 1, "{commands:.40}: {log}");
        assert!(!log.contains("xxxx"), "{log}");
    }
}

#[test]
fn ordinary_use_causes_no_warning() {
    let (server, _dir) = start(&[]);
    RespClient::connect(&server).query(&format!(
        "CLIENT MAINT_NOTIFICATIONS ON; ROLE; SET {} 1; GET db1:k; SET db16:k 1; SELECT 2; \
         SET db1:k 1; PSUBSCRIBE __keyevent@*:expired; PSUBSCRIBE __keyevent@0__:*; \
         SUBSCRIBE __keyevent@1__:evicted",
        "k".repeat(300)
    ));
    let log = server.stop();
    assert!(!log.contains("WARN"), "{log}");
}
