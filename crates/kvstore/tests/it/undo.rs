//! Tests `kvstore undo` and the audit lines from which an operator takes its arguments.

use std::{fs, process::Command};

use kvstore_storage::{Clock as _, SystemClock};
use serde_json::{Value, json};

use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    monitoring::keys_and_clients::{cli, fields},
    support::{
        collections::{
            PAGED_LENGTH, assert_all_intact, create_all, flags, http, metric, succeed, with_workers,
        },
        resp_client::RespClient,
        running::{ServerProcess, eventually},
    },
};

const COUNTS: &str = "/copied /kept /overwritten";

fn serve(fixture: &ArchiveFixture) -> ServerProcess {
    let archive = ["--archive", &fixture.location(), "--archive-every", "1"];
    let server = ServerProcess::start(
        fixture.path("data").as_ref(),
        &[&flags("200")[..], &archive].concat(),
    );
    wait_until_archived(&server);
    server
}

/// Returns the command that undoes the first deletion of a kind.
fn undo_from_audit_line(server: &ServerProcess, fixture: &ArchiveFixture, kind: &str) -> String {
    let marker = format!("\"command\":\"{kind}\"");
    eventually(&marker, || server.log().contains(&marker));
    let log = server.log();
    let line: Value =
        serde_json::from_str(log.lines().find(|line| line.contains(&marker)).expect("a line"))
            .expect("JSON");
    let [prefix, at, client] = ["prefix", "undo_at", "client"]
        .map(|name| line.get(name).expect(name).to_string().replace('"', ""));
    assert!(client.starts_with("127.0.0.1:"));
    wait_until_archived(server);
    format!("undo {} --prefix={prefix} --at {at}", fixture.location())
}

/// Returns the argument of `--deleted-at` for all deletions so far, once they have been archived.
pub(crate) fn deletions(server: &ServerProcess) -> String {
    // The log is written in order, so this line shows that the earlier ones have arrived.
    http(server, "DELETE", "kv/?prefix=end-of-deletions", "");
    server.wait_for("end-of-deletions");
    wait_until_archived(server);
    let log = server.log();
    let revision =
        |line| Some(serde_json::from_str::<Value>(line).ok()?.get("deleted_at")?.to_string());
    Vec::from_iter(log.lines().filter_map(revision)).join(",")
}

/// Returns the export of a prefix, without the fields that every write changes.
fn contents(server: &ServerProcess, prefix: &str) -> Vec<Value> {
    let output = server.client(&["export", "--prefix", prefix], b"").stdout;
    let lines = serde_json::Deserializer::from_slice(&output).into_iter::<serde_json::Map<_, _>>();
    let without_history = lines.map(|line| {
        let mut line = line.expect("JSON");
        line.retain(|name, _| {
            !["version", "revision", "created_at", "updated_at"].contains(&&**name)
        });
        Value::Object(line)
    });
    without_history.collect()
}

#[test]
fn deleted_prefix_returns_exactly_while_other_keys_are_written() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);
    (0..10).for_each(|part| wire.fill((0..10_000).map(|number| format!("o:{part}:{number}"))));
    create_all(&mut wire, "o:");
    create_all(&mut wire, "o:binary-");
    wire.call(&[b"RENAME", b"o:binary-list", b"o:\xff\0"]);
    wire.call(&[b"SET", b"o:bytes", b"\xff\0", b"EX", b"9000"]);
    succeed(
        &mut wire,
        "EXPIRE o:zset 9000; HSET o:small a 1; RPUSH o:short a; SET p old; \
        XGROUP CREATE o:stream g 0; XREADGROUP GROUP g c COUNT 3 STREAMS o:stream >; \
        XGROUP CREATE o:empty g 0 MKSTREAM",
    );
    wire.eval("for i = 1, 2500 do redis.call('XADD', 'o:long', i, 'f', i) end");
    succeed(
        &mut wire,
        "XGROUP CREATE o:long g 0; XREADGROUP GROUP g c STREAMS o:long >; XDEL o:long 2500",
    );
    let before = contents(&server, "o:");
    assert!(before.len() > 100_000);
    cli(&server, "delete --prefix o: --yes", 0);
    let undo = undo_from_audit_line(&server, &fixture, "delete_range");
    assert_eq!(fields(&server, &format!("{undo} --dry-run"), COUNTS), json!([100_015, 0, 0]));
    assert_eq!(wire.query("SET p 0; DBSIZE"), "+OK; :1");

    let mut count = 0;
    let increment = || {
        count += 1;
        assert_eq!(wire.query("INCR p"), format!(":{count}"));
    };
    with_workers([increment], || {
        assert_eq!(fields(&server, &undo, COUNTS), json!([100_015, 0, 0]))
    });
    let after = contents(&server, "o:");
    assert_eq!(after.iter().zip(&before).find(|(after, before)| after != before), None);
    assert_eq!(after.len(), before.len());
    assert_all_intact(&mut wire, "o:");
    assert_eq!(wire.query("GET p; DBSIZE"), format!("{count}; :100016"));
}

#[test]
fn existing_keys_are_kept_unless_they_are_overwritten() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);
    create_all(&mut wire, "o:");
    wire.fill((0..2_000).map(|number| format!("o:{number}")));
    cli(&server, &format!("backup {}", fixture.path("backup")), 0);
    succeed(&mut wire, "FLUSHALL; RPUSH o:list new");
    let undo = format!("undo {} --prefix o:", fixture.path("backup"));
    let mut created = 0;
    let create = || {
        succeed(&mut wire, &format!("SET o:{} new", created % 2_000));
        created += 1;
    };
    with_workers([create], || drop(cli(&server, &undo, 0)));
    (0..created.min(2_000)).for_each(|key| assert_eq!(wire.query(&format!("GET o:{key}")), "new"));
    assert_eq!(wire.query("LLEN o:list; ZCARD o:zset"), format!(":1; :{PAGED_LENGTH}"));
    assert_eq!(fields(&server, &undo, COUNTS), json!([0, 2_005, 0]));
    assert_eq!(fields(&server, &format!("{undo} --overwrite"), COUNTS), json!([2_005, 0, 2_005]));
    assert_all_intact(&mut wire, "o:");
    assert!(cli(&server, &format!("{undo}*"), 1).contains("omit the *"));
    assert!(cli(&server, &format!("{undo} --at 1"), 2).contains("single point in time"));
}

#[test]
fn every_bulk_delete_can_be_undone_without_changing_the_archive() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);
    let keys = |folder, count| (0..count).map(move |number| format!("{folder}:{number}"));
    wire.fill(keys("batch", 100).chain(keys("del", 1_001)));
    let items: Value = keys("batch", 100).map(|key| json!({"key": key, "delete": true})).collect();
    http(&server, "POST", "kv/batch/", &json!({ "items": items }).to_string());
    succeed(&mut wire, &format!("DEL {}", keys("del", 1_001).collect::<Vec<_>>().join(" ")));
    succeed(&mut wire, "SELECT 2");
    create_all(&mut wire, "");
    succeed(&mut wire, "FLUSHDB; MSET x 1 y 2");
    succeed(&mut wire, "MULTI; FLUSHALL; EXEC");
    let undos = [("batch", 100), ("del", 1_001), ("flushdb", 5), ("flushall", 2)]
        .map(|(kind, count)| (undo_from_audit_line(&server, &fixture, kind), count));
    server.stop();

    let files = || {
        Command::new("find").args([&fixture.location(), "-printf", "%p %s %T@"]).output().unwrap()
    };
    let (before, temporary) = (files(), fixture.path("temporary"));
    fs::create_dir(&temporary).unwrap();
    let target = ServerProcess::start(fixture.path("target").as_ref(), &flags("200"));
    let now = kvstore_archive::format_time(SystemClock::default().wall());
    let too_late = format!("undo {} --prefix= --at {now}", fixture.location());
    assert!(cli(&target, &too_late, 2).contains("nothing was copied"));
    for (undo, count) in undos {
        assert_eq!(
            fields(&target, &format!("{undo} --temp-dir {temporary}"), COUNTS),
            json!([count, 0, 0]),
            "{undo}"
        );
    }
    assert_eq!((files(), fs::read_dir(temporary).unwrap().count()), (before, 0));
}

#[test]
fn undo_of_a_flush_leaves_other_databases_and_a_live_queue_unchanged() {
    for (database, flush) in [(0, "FLUSHDB"), (2, "FLUSHDB"), (0, "MULTI; FLUSHDB; EXEC")] {
        let fixture = ArchiveFixture::new();
        let server = serve(&fixture);
        let [mut wire, mut other] = [&server; 2].map(RespClient::connect);
        succeed(&mut other, "SELECT 1; RPUSH jobs a; SET session 1");
        let long = "l".repeat(300);
        succeed(&mut wire, &format!("SELECT {database}; SET q:{long} 1"));
        create_all(&mut wire, "q:");
        succeed(&mut wire, &format!("{flush}; RPUSH q:list new"));
        succeed(&mut other, "LPOP jobs; DEL session");
        let undo = undo_from_audit_line(&server, &fixture, "flushdb");
        assert!(server.log().contains(&format!("\"database\":{database}")));
        let undo = format!("{undo} --database {database}");
        assert!(cli(&server, &format!("{undo} --dry-run"), 0).contains("q:list\""));
        let list = if database == 0 { "q:list" } else { "db2:q:list" };
        assert_eq!(fields(&server, &undo, "/copied /kept_keys"), json!([5, [list]]));
        let exact = format!("undo {} --deleted-at {}", fixture.location(), deletions(&server));
        cli(&server, &format!("{exact} --database {database} --prefix q: --into old:"), 0);
        assert_all_intact(&mut wire, "old:");
        assert_eq!(
            wire.query("LRANGE q:list 0 -1; KEYS *ll; DBSIZE"),
            format!("[new]; [old:{long} q:{long}]; :12")
        );
        assert_eq!(other.query("DBSIZE"), ":0");
    }
}

#[test]
fn deletion_in_steps_is_reversed_with_the_last_value_of_each_key() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);
    let long = "l".repeat(300);
    create_all(&mut wire, "a:");
    create_all(&mut wire, "b:");
    succeed(&mut wire, &format!("MSET a:{long} 1 a:again old b:counter 1 b:finished 1 c 1"));
    http(&server, "DELETE", "kv/?prefix=a:", "");
    // The collectors and a snapshot come between the steps too.
    eventually("a collection", || {
        crate::support::collections::metric(&server, "kvstore_collector_deleted_parts_total") > 0
    });
    cli(&server, "archive snapshot", 0);
    succeed(
        &mut wire,
        "INCR b:counter; DEL b:finished; MSET a:brief 1 a:again new b:new 1; SADD b:set x; SREM b:set x",
    );
    http(&server, "DELETE", "kv/?prefix=b:", "");
    succeed(&mut wire, "DEL a:brief a:again c");
    let undo = format!("undo {} --deleted-at {}", fixture.location(), deletions(&server));
    assert!(cli(&server, &format!("{undo},2"), 2).contains("revision 2 deleted no key"));
    assert_eq!(fields(&server, &undo, COUNTS), json!([14, 0, 0]));
    assert_all_intact(&mut wire, "a:");
    assert_all_intact(&mut wire, "b:");
    assert_eq!(
        wire.query("MGET a:again b:counter b:new; KEYS *ll; DBSIZE"),
        format!("[old 2 1]; [a:{long}]; :14")
    );
}

#[test]
fn no_job_that_is_pushed_during_a_large_flush_is_lost_or_repeated() {
    assert_eq!(flush_beside_producers(25_000), 1);
    assert!(flush_beside_producers(205_000) >= 21);
}

/// Checks that an undo finds every job that a flush has deleted. Returns the number of its commits.
fn flush_beside_producers(other_keys: usize) -> usize {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);
    wire.fill((0..other_keys).map(|number| format!("k:{number}")));
    let mut pushed = [1; 4];
    let producers = pushed.iter_mut().enumerate().map(|(queue, count)| {
        let mut wire = RespClient::connect(&server);
        succeed(&mut wire, &format!("RPUSH q{queue} 0"));
        move || {
            succeed(&mut wire, &format!("RPUSH q{queue} {count}"));
            *count += 1;
        }
    });
    with_workers(Vec::from_iter(producers), || drop(succeed(&mut wire, "FLUSHDB")));
    let revisions = deletions(&server);
    cli(
        &server,
        &format!("undo {} --deleted-at {revisions} --prefix q --into old", fixture.location()),
        0,
    );
    for (queue, count) in pushed.into_iter().enumerate() {
        let jobs = wire
            .query(&format!("LRANGE old{queue} 0 -1; LRANGE q{queue} 0 -1"))
            .replace(['[', ']', ';'], "");
        assert!(
            jobs.split_whitespace().eq((0..count).map(|job| job.to_string())),
            "{count}: {jobs}"
        );
    }
    revisions.split(',').count()
}

#[test]
fn undo_shows_only_its_keys_and_logs_what_it_overwrites() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let [mut wire, mut subscriber, mut watcher] = [&server; 3].map(RespClient::connect);
    create_all(&mut wire, "pubsub:news:");
    succeed(&mut wire, "SET pubsub:news:text 1; CONFIG SET notify-keyspace-events EA");
    cli(&server, &format!("backup {}", fixture.path("backup")), 0);
    succeed(&mut subscriber, "PSUBSCRIBE [^_]*");
    succeed(&mut watcher, "PSUBSCRIBE __keyevent*");
    let printed =
        cli(&server, &format!("undo {} --prefix= --overwrite", fixture.path("backup")), 0);
    succeed(&mut wire, "PUBLISH last 1; SET last 1");
    assert_eq!(subscriber.next(), "[pmessage [^_]* last 1]");
    let keys =
        ["hash", "list", "set", "stream", "text", "zset"].map(|name| format!("pubsub:news:{name}"));
    let event = |key: &str| format!("[pmessage __keyevent* __keyevent@0__:set {key}]");
    // The collections are copied concurrently, so their events have no fixed order.
    let mut events = keys.each_ref().map(|_| watcher.next());
    events.sort();
    assert_eq!(events, keys.map(|key| event(&key)));
    assert_eq!(watcher.next(), event("last"));
    assert!(printed.contains("--overwrite replaces 6 existing keys"), "{printed}");
    assert_eq!(server.stop().matches("\"command\":\"undo\",\"replaced\":1,").count(), 6);
}

#[test]
fn rejected_keys_are_named_and_do_not_stop_the_others() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let large = "v".repeat(70_000);
    succeed(
        &mut RespClient::connect(&server),
        &format!("MSET a 1 b {large} d 1; RPUSH c 1 {large}"),
    );
    cli(&server, &format!("backup {}", fixture.path("backup")), 0);
    let (target, _dir) = crate::support::resp_client::start(&["--max-value-bytes", "1000"]);
    let printed = cli(&target, &format!("undo {} --prefix=", fixture.path("backup")), 2);
    for part in ["copy \"b\"", "copy \"c\"", "max_value_bytes", "2 keys could not"] {
        assert!(printed.contains(part), "{printed}");
    }
    assert_eq!(RespClient::connect(&target).query("KEYS *"), "[a d]");
}

#[test]
fn commands_that_share_a_pipeline_with_a_flushing_script_are_not_reversed() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);
    succeed(&mut wire, "SELECT 1; RPUSH job 1; SET n old");
    succeed(&mut wire, "LPOP job; MSET n new fresh 1; EVAL redis.call('flushdb') 0; SET n later");
    cli(
        &server,
        &format!(
            "undo {} --deleted-at {} --database 1 --into db0:",
            fixture.location(),
            deletions(&server)
        ),
        0,
    );
    assert_eq!(wire.query("SELECT 0; KEYS *; GET n"), "+OK; [fresh n]; new");
}

#[test]
fn batch_in_a_list_of_calls_has_its_own_audit_line() {
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let batch = |field: &str| {
        let items = (0..100).map(|number| json!({"key": format!("k/{number}"), field: true}));
        json!({"items": Vec::from_iter(items)})
    };
    http(&server, "POST", "kv/batch/", &batch("value").to_string());

    let call = json!({"method": "POST", "path": "/kv-store/v1/kv/batch/", "body": batch("delete")});
    http(&server, "POST", "calls/", &json!({"calls": [call]}).to_string());
    assert!(contents(&server, "k/").is_empty());

    cli(&server, &undo_from_audit_line(&server, &fixture, "batch"), 0);
    assert_eq!(contents(&server, "k/").len(), 100);
}

#[test]
fn collections_that_need_appends_share_their_commits() {
    const COUNT: u64 = 600;
    let fixture = ArchiveFixture::new();
    let server = serve(&fixture);
    let mut wire = RespClient::connect(&server);

    // A collection takes at least two appends. Small hashes share commits, and streams share syncs.
    for (prefix, command, counter, limit) in [
        ("h:", "HSETEX # EX 9000 FIELDS 1 f v", "kvstore_committer_batches_total", COUNT),
        ("x:", "XGROUP CREATE # g 0 MKSTREAM", "kvstore_committer_groups_total", COUNT * 2),
    ] {
        let commands = (0..COUNT).map(|number| command.replace('#', &format!("{prefix}{number}")));
        succeed(&mut wire, &Vec::from_iter(commands).join("; "));
        let before = contents(&server, prefix);
        let backup = fixture.path(&format!("backup-{prefix}"));
        cli(&server, &format!("backup {backup}"), 0);
        cli(&server, &format!("delete --prefix {prefix} --yes"), 0);

        let count_before = metric(&server, counter);
        let undo = format!("undo {backup} --prefix {prefix}");
        assert_eq!(fields(&server, &undo, COUNTS), json!([COUNT, 0, 0]));

        let count = metric(&server, counter) - count_before;
        assert!(count < limit, "{counter} grew by {count} for {command}");
        assert_eq!(contents(&server, prefix), before);
    }
}
