//! Tests which cache settings a server accepts, and what it says about them.

use tempfile::TempDir;

use crate::support::{
    resp_client::{RespClient, start},
    running::{expect_exit, kvstore, run, text},
};

#[test]
fn prefix_that_covers_too_much_or_nothing_is_refused() {
    let long = "k".repeat(216);
    let mut cases = vec![
        (vec!["--cache-prefix", ""], "every key"),
        (vec!["--cache-prefix", "db1:,"], "every key"),
        (vec!["--cache-prefix", "cache:*"], "pattern"),
        (vec!["--cache-prefix", "*"], "pattern"),
        (vec!["--cache-prefix", "cache "], "whitespace"),
        (vec!["--cache-prefix", "\"db1:\""], "quotes"),
        (vec!["--cache-prefix", &long], "215 characters"),
        (vec!["--cache-max-mb", "10"], "--cache-prefix"),
        (vec!["--cache-prefix", "a:", "--cache-max-mb", "0"], "at least 1"),
        (vec!["--cache-prefix", "a:", "--cache-max-mb", "5000000000"], "the unit is MiB"),
        (
            vec![
                "--cache-prefix",
                "a:",
                "--storage",
                "postgres",
                "--database-url",
                "postgres://h/d",
            ],
            "--cache-max-mb",
        ),
    ];
    for (prefixes, reason) in [
        (&["d", "db", "db1", "db2", "db15"][..], "spans several Redis databases"),
        (&["db0:", "db0:a", "db16:", "db01:"], "not a database"),
        (&["p", "pubsub:", "pubsub:news:", "\u{10ffff}"], "internal keys"),
    ] {
        // A valid prefix must not hide an invalid one.
        let flags =
            |prefix: &&'static str| vec!["--cache-prefix", "ok:", "--cache-prefix", *prefix];
        cases.extend(prefixes.iter().map(|prefix| (flags(prefix), reason)));
    }

    for (flags, reason) in cases {
        let output = run(kvstore(&[&["config"], &flags[..]].concat()), b"");
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains(reason), "{flags:?}: {}", text(&output.stderr));
    }
}

#[test]
fn prefixes_can_be_listed_in_flags_a_variable_or_a_file() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("kvstore.toml");
    std::fs::write(&file, "cache_prefix = [\"db1:\", \"page/\"]\r\ncache_max_mb = \"2G\"\r\n")
        .unwrap();

    let mut from_variables = kvstore(&["config"]);
    from_variables.env("KVSTORE_CACHE_PREFIX", "db1:, page/").env("KVSTORE_CACHE_MAX_MB", "2048");
    let flags = ["config", "--cache-prefix=db1:", "--cache-prefix=page/", "--cache-max-mb=2G"];
    let from_file = kvstore(&["config", "--config", file.to_str().unwrap()]);

    for command in [kvstore(&flags), from_variables, from_file] {
        let shown = expect_exit(&run(command, b""), 0);
        let line = |name| shown.lines().find(|line| line.starts_with(name)).expect(&shown);
        assert!(line("cache_prefix").contains("db1:,page/"), "{shown}");
        assert!(line("cache_max_mb").contains("2048"), "{shown}");
    }
}

#[test]
fn no_command_makes_keys_evictable() {
    let (plain, _plain_dir) = start(&[]);
    let (cached, _cached_dir) = start(&["--cache-prefix", "db1:,dbx,db2:pages:"]);
    for prefix in ["db1:", "dbx", "db2:pages:"] {
        let is_announcement = |line: &str| line.contains("may be evicted") && line.contains(prefix);
        assert!(cached.log().lines().any(is_announcement), "{}", cached.log());
    }

    for server in [&plain, &cached] {
        let mut wire = RespClient::connect(server);
        for setting in ["maxmemory-policy allkeys-lru", "MAXMEMORY 100mb"] {
            let reply = wire.query(&format!("CONFIG SET {setting}"));
            assert!(reply.starts_with("-ERR") && reply.contains("--cache-prefix"), "{reply}");
        }
        // Job queues check this, and the keys of their database are never evicted.
        let replies = wire.query("SELECT 3; CONFIG GET maxmemory-policy");
        assert_eq!(replies, "+OK; [maxmemory-policy noeviction]");
    }

    let subscribe = |server| RespClient::connect(server).query("SUBSCRIBE __keyevent@1__:evicted");
    assert!(subscribe(&plain).starts_with("[subscribe"));
    assert!(subscribe(&cached).contains("never sent"));
    assert_eq!(plain.metric("kvstore_evictable_limit_bytes"), None);
}

#[test]
fn only_a_database_with_a_cache_prefix_reports_an_evicting_policy() {
    for (prefixes, evicting) in
        [("db1:,db12:pages:", &[1, 12][..]), ("pages/", &[0]), ("dbx", &[0])]
    {
        let (server, _dir) = start(&["--cache-prefix", prefixes]);
        let mut wire = RespClient::connect(&server);

        for database in 0..16 {
            let policy = if evicting.contains(&database) { "allkeys-lru" } else { "noeviction" };
            let replies =
                wire.query(&format!("SELECT {database}; CONFIG GET maxmemory-policy; INFO memory"));
            assert!(
                replies.contains(&format!("[maxmemory-policy {policy}]")),
                "{database}: {replies}"
            );
            assert!(
                replies.contains(&format!("maxmemory_policy:{policy}\r\n")),
                "{database}: {replies}"
            );
        }
    }
}

#[test]
fn manual_gives_caches_and_queues_different_databases() {
    let page = |name: &str| {
        std::fs::read_to_string(format!("{}/../../docs/guides/{name}", env!("CARGO_MANIFEST_DIR")))
            .unwrap()
    };
    assert!(page("redis.md").contains("--cache-prefix db1:"));

    let queues = page("job-queues.md");
    for database_1 in ["6379/1", "db: 1", "dbindex=1", "db1:", "database 1"] {
        assert!(!queues.contains(database_1), "the guide to job queues has {database_1:?}");
    }
}
