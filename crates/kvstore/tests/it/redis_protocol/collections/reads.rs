//! Tests that reads of paged collections do not wait for writers, and always finish.

use kvstore_testkit::Faults;
use tempfile::TempDir;

use crate::support::{
    backend::TestDatabase,
    collections::{
        add, assert_all_intact, create_all, element, flags, http, items, scan, succeed,
        with_workers,
    },
    resp_client::{LISTEN, RespClient, start},
    running::{ServerProcess, kvstore},
};

#[test]
fn reads_see_committed_data_during_a_stalled_sync() {
    let dir = TempDir::new().expect("a directory");
    let faults = Faults::new(dir.path(), "server");
    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(dir.path().join("data")).args(flags("60000"));
    command.envs(faults.environment().expect("a library"));
    let server = ServerProcess::start_command(command);
    let [mut reader, mut writer] = [(); 2].map(|()| RespClient::connect(&server));
    create_all(&mut writer, "");
    faults.break_disk("stall");
    writer
        .send(b"CLIENT REPLY SKIP\r\nDEL list set zset hash stream\r\nEXISTS list\r\n")
        .expect("sent");
    for _ in 0..20 {
        assert_all_intact(&mut reader, "");
        assert_eq!(reader.query("MULTI; ZCOUNT zset 0 9; EXEC"), "+OK; +QUEUED; [:10]");
    }
    assert!(!writer.has_reply(), "a read revealed a write that is not durable");
    faults.heal_disk();
    assert_eq!(writer.next(), ":0");
}

#[test]
fn long_reads_of_busy_collections_finish() {
    let (server, _dir) = start(&[]);
    read_while_busy(&server, &server);
}

#[test]
fn long_reads_of_busy_collections_finish_on_another_postgres_node() {
    let database = TestDatabase::create();
    let [writer, reader] = [(); 2].map(|()| database.start_node(&LISTEN));
    read_while_busy(&writer, &reader);
}

/// Hiding a page imitates a shard that has not finished its part of a commit.
#[test]
fn commands_wait_for_the_rest_of_a_commit_on_a_sharded_table() {
    let database = TestDatabase::create();
    database.start_node(&[]).stop();
    database.sql(kvstore_testkit::FAKE_CITUS_CATALOG);
    let server = database.start_node(&flags("60000"));
    let [mut reader, mut writer, mut other] = [(); 3].map(|()| RespClient::connect(&server));
    succeed(&mut writer, &add("list", "queue", 0..30));
    database.sql("UPDATE kv SET key = key || 'hidden' WHERE key LIKE '%.0'");
    reader.send(b"LINDEX queue 0\r\n").and(writer.send(b"RPUSH queue a\r\n")).expect("sent");
    create_all(&mut other, "");
    assert_all_intact(&mut other, "");
    database.sql("UPDATE kv SET key = replace(key, 'hidden', '') WHERE key LIKE '%hidden'");
    assert_eq!([reader.next(), writer.next()], [&element(0), ":31"]);
}

/// The list always holds consecutive numbers, and each write gives it a new part.
fn read_while_busy(writing: &ServerProcess, reading: &ServerProcess) {
    const LENGTH: usize = 1_000;
    let [mut writer, mut reader] = [writing, reading].map(RespClient::connect);
    let numbers: Vec<_> = (0..LENGTH).map(|number| format!("{number:0500}")).collect();
    succeed(
        &mut writer,
        &format!("RPUSH list {}; {}", numbers.join(" "), add("zset", "zset", 0..LENGTH)),
    );
    let mut next = LENGTH;
    let write = || {
        succeed(
            &mut writer,
            &format!("MULTI; RPUSH list {next:0500}; LPOP list; ZADD zset {next} moving; EXEC"),
        );
        next += 1;
    };
    with_workers([write], || {
        let commands: [&[&[u8]]; 2] = [
            &[b"LRANGE", b"list", b"0", b"-1"],
            &[b"EVAL", b"return redis.call('LRANGE', 'list', 0, -1)", b"0"],
        ];
        for command in commands.repeat(3) {
            let numbers: Vec<usize> = items(reader.call(command))
                .iter()
                .map(|item| item.to_string().parse().expect("a number"))
                .collect();
            assert!(
                numbers.len() == LENGTH && numbers.is_sorted_by(|a, b| a + 1 == *b),
                "{numbers:?}"
            );
            http(reading, "GET", "elements/list/?limit=1000", "");
        }
        let mut found = 0;
        scan(&mut reader, "zset", "zset", |_, page| {
            found += page.iter().filter(|(member, _)| member != "moving").count()
        });
        assert_eq!(found, LENGTH);
    });
}
