//! Tests that `WATCH` notices every write of a key that was missing, and nothing else.

use crate::support::{
    backend::TestDatabase,
    deployments::{postgres_with_changes, test_each_deployment},
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, eventually, expect_exit},
};

test_each_deployment!(
    voucher_is_redeemed_once,
    every_write_of_a_missing_key_fails_exec,
    key_that_exists_only_within_one_commit_fails_exec,
    other_commands_do_not_fail_exec,
);

#[test]
fn rows_of_deleted_keys_replace_the_change_feed() {
    postgres_with_changes("off", voucher_is_redeemed_once);
    postgres_with_changes("off", every_write_of_a_missing_key_fails_exec);
    postgres_with_changes("off", key_that_exists_only_within_one_commit_fails_exec);
    postgres_with_changes("off", other_commands_do_not_fail_exec);
}

fn voucher_is_redeemed_once(first: &ServerProcess, second: &ServerProcess) {
    const REDEEM: &str = "MULTI; DEL voucher; INCRBY credit 100; EXEC";
    let mut early = RespClient::connect(first);
    let mut late = RespClient::connect(second);

    assert_eq!(early.query("WATCH voucher"), "+OK");
    assert_eq!(late.query("SET voucher 100; WATCH voucher; GET voucher"), "+OK; +OK; 100");
    assert_eq!(early.query("GET voucher"), "100");
    assert!(late.query(REDEEM).ends_with("[:1 :100]"));
    assert!(early.query(REDEEM).ends_with("nil"));
    assert_eq!(early.query("GET credit"), "100");
}

fn every_write_of_a_missing_key_fails_exec(first: &ServerProcess, second: &ServerProcess) {
    let long_name = "long".repeat(100);
    let writes = [
        ["SET KEY 1", "DEL KEY"],
        ["HSET KEY field 1", "HDEL KEY field"],
        ["RPUSH KEY 1", "LPOP KEY"],
        ["SET KEY 1", "RENAME KEY elsewhere"],
        ["SET KEY 1", "FLUSHDB"],
        ["SET KEY 1 PX 1", "PING"],
    ];
    let blocks = ["SET out 1", "GET out", "EVAL return(redis.call('INCR','out')) 0", "PING"];

    for (watcher, writer) in [(first, second), (second, first)] {
        let mut watcher = RespClient::connect(watcher);
        let mut writer = RespClient::connect(writer);
        assert_eq!(watcher.query("SELECT 1; SET present 1"), "+OK; +OK");
        assert_eq!(writer.query("SELECT 1"), "+OK");

        for (index, steps) in writes.iter().enumerate() {
            for (block, key) in blocks.iter().zip(["a", "b", "c", &long_name]) {
                let key = format!("{key}{index}");
                assert_eq!(watcher.query(&format!("WATCH {key}; WATCH other")), "+OK; +OK");
                for step in steps {
                    assert!(!writer.query(&step.replace("KEY", &key)).starts_with('-'));
                }
                eventually("the key is gone", || writer.query(&format!("EXISTS {key}")) == ":0");

                let replies = watcher.query(&format!("MULTI; {block}; EXEC; EXISTS out"));
                assert_eq!(replies, "+OK; +QUEUED; nil; :0", "{steps:?} before {block}");
            }
        }
    }
}

fn other_commands_do_not_fail_exec(first: &ServerProcess, second: &ServerProcess) {
    let mut watcher = RespClient::connect(first);
    let mut other = RespClient::connect(second);
    for (index, (before, after)) in [
        ("PING", "SET KEY2 1; DEL KEY2"),
        ("PING", "SELECT 1; SET KEY 1; SELECT 0"),
        ("PING", "MULTI; GET KEY; INCR counter; EXEC"),
        ("PING", "MULTI; DEL KEY; INCR counter; EXEC"),
        ("PING", "WATCH KEY; MULTI; INCR counter; EXEC"),
        ("PING", "SUNIONSTORE KEY nothing; SORT nothing STORE KEY"),
        ("PING", "MULTI; SET KEY2 1; DEL KEY2; EXEC"),
        ("PING", "EVAL redis.call('SET','KEY',1)error('undone') 0"),
        ("SET KEY 1", "MULTI; GET KEY; INCR counter; EXEC"),
    ]
    .into_iter()
    .enumerate()
    {
        let key = format!("key{index}:");
        other.query(&before.replace("KEY", &key));
        other.query(&format!("DEL {key}"));

        assert_eq!(watcher.query(&format!("WATCH {key}")), "+OK");
        other.query(&after.replace("KEY", &key));
        assert_eq!(watcher.query("MULTI; SET out 1; EXEC"), "+OK; +QUEUED; [+OK]", "{after}");
    }
}

fn key_that_exists_only_within_one_commit_fails_exec(
    first: &ServerProcess,
    second: &ServerProcess,
) {
    let long_name = "long".repeat(100);
    let writes = [
        "SET KEY 1; DEL KEY",
        "MULTI; RPUSH KEY 1; LPOP KEY; EXEC",
        "MULTI; HSET KEY field 1; HDEL KEY field; EXEC",
        "MULTI; DEL KEY; SET KEY 1; RENAME KEY elsewhere; EXEC",
        "EVAL redis.call('SET','KEY',1)redis.call('DEL','KEY') 0",
    ];

    for (watcher, writer) in [(first, second), (second, first)] {
        let mut watcher = RespClient::connect(watcher);
        let mut writer = RespClient::connect(writer);
        for writes in writes {
            for key in ["key", &long_name] {
                assert_eq!(watcher.query(&format!("WATCH {key}")), "+OK");
                writer.query(&writes.replace("KEY", key));
                let replies = watcher.query("MULTI; SET out 1; EXEC");
                assert_eq!(replies, "+OK; +QUEUED; nil", "{writes}");
            }
        }
        assert_eq!(writer.query("DBSIZE; KEYS *"), ":1; [elsewhere]");
    }
}

#[test]
fn watch_that_has_outlived_the_rows_of_deleted_keys_fails_exec() {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&["--changes", "off"]), 0);
    let server = database.start_node(&LISTEN);
    let mut watcher = RespClient::connect(&server);
    let mut writer = RespClient::connect(&server);

    assert_eq!(watcher.query("WATCH key"), "+OK");
    assert_eq!(writer.query("SET key 1"), "+OK");
    assert_eq!(writer.query("DEL key"), ":1");

    remove_rows_of_deleted_keys(&database, 600);
    assert_eq!(watcher.query("MULTI; SET out 1; EXEC"), "+OK; +QUEUED; nil");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "no condition shows that a watch has moved")]
fn long_watch_on_postgres_moves_to_the_change_feed() {
    let database = TestDatabase::create();
    let server = database.start_node(&LISTEN);
    let mut writer = RespClient::connect(&server);

    let mut seconds_ahead = 0;
    eventually("only the watches of written keys fail", || {
        let watchers = ["early", "late", "untouched"].map(|key| {
            let mut watcher = RespClient::connect(&server);
            assert_eq!(watcher.query(&format!("WATCH {key}")), "+OK");
            if key == "early" {
                assert_eq!(writer.query("SET early 1"), "+OK");
                assert_eq!(writer.query("DEL early"), ":1");
            }
            watcher
        });
        // If the watches take longer to move, the test tries again.
        std::thread::sleep(std::time::Duration::from_millis(500));
        assert_eq!(writer.query("SET late 1"), "+OK");
        assert_eq!(writer.query("DEL late"), ":1");

        seconds_ahead += 600;
        remove_rows_of_deleted_keys(&database, seconds_ahead);
        let [early, late, untouched] = watchers.map(|mut wire| wire.query("MULTI; PING; EXEC"));
        assert_eq!([early, late], ["+OK; +QUEUED; nil"; 2]);
        untouched == "+OK; +QUEUED; [+PONG]"
    });
}

fn remove_rows_of_deleted_keys(database: &TestDatabase, seconds_ahead: u32) {
    // The store clock never falls below its saved time, so this moves it ahead.
    database.sql(&format!(
        "INSERT INTO kv_meta \
         VALUES ('store_time', (extract(epoch FROM now()) + {seconds_ahead}) * 1000000) \
         ON CONFLICT (name) DO UPDATE SET value = excluded.value",
    ));
    // The marker of database 0 stays.
    let rows = "SELECT count(*) FROM kv WHERE key NOT LIKE '%kv-part:mredis'";
    eventually("the rows are removed", || database.sql(rows).trim() == "0");
}
