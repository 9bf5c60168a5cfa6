//! Storage that is slow, fills up or deletes by age, and a server that is killed in the middle of a snapshot.

use std::{
    process::Stdio,
    sync::mpsc,
    time::{Duration, Instant},
};

use kvstore_testkit::{Answer, Treatment, wait_until};
use rustix::process::Signal;

use super::bucket::{Bucket, archive, expect_said, put, until_archived, until_problem};
use crate::support::running::{DEADLINE, Server, eventually, expect_exit};

/// The upload takes longer than the 30 s for which the storage may be silent.
#[test]
fn a_line_of_10_kb_a_second_carries_a_large_write_in_one_attempt() {
    let bucket = Bucket::new();
    let server = bucket.serve("data");
    bucket.proxy.treat_all(Treatment::Slow(10_000));
    let (value, begun): (Vec<u8>, _) =
        (std::iter::repeat_with(rand::random).take(320_000).collect(), Instant::now());
    expect_exit(&server.client(&["put", "large", "-"], &value), 0);
    wait_until("the upload", 3 * DEADLINE, || Ok(archive(&server, "behind_seconds") == 0))
        .expect("in time");
    assert!(begun.elapsed() >= Duration::from_secs(32));
    assert_eq!(
        bucket.proxy.requests().iter().filter(|request| request.length() >= value.len()).count(),
        1
    );
    bucket.proxy.treat_all(Treatment::Pass);
    assert_eq!(bucket.restored_keys(), ["large"]);
}

#[test]
fn storage_that_fills_up_stops_no_write_and_gets_all_once_it_has_room() {
    let bucket = Bucket::new();
    let server = bucket.serve("data");
    put(&server, "a");
    until_archived(&server);
    bucket.proxy.script(|request| {
        if request.method == "PUT" { Treatment::Answer(Answer::full()) } else { Treatment::Pass }
    });
    put(&server, "b");
    until_problem(&server, &format!("{} is full (507 XMinioStorageFull", bucket.place));
    put(&server, "c");
    assert_ne!(archive(&server, "behind_seconds"), 0);
    assert_eq!(bucket.restored_keys(), ["a"]);
    bucket.proxy.treat_all(Treatment::Pass);
    until_archived(&server);
    assert_eq!(bucket.restored_keys(), ["a", "b", "c"]);
}

/// Between two requests that write, the place is the same.
#[test]
fn a_kill_after_any_write_of_a_snapshot_leaves_none_or_a_whole_one() {
    let mut bucket = Bucket::new();
    let server = Server::start(&bucket.path("data"), &[]);
    put(&server, "key");
    server.stop();
    for last in 1.. {
        bucket.place = format!("s3://{}/killed-after-{last}", bucket.name);
        let ((sender, held), mut writes) = (mpsc::channel(), 0);
        bucket.proxy.script(move |request| {
            writes += usize::from(request.method == "PUT");
            match writes.cmp(&last) {
                std::cmp::Ordering::Equal
                    if request.method == "PUT" && sender.send(request.target.clone()).is_ok() =>
                {
                    Treatment::HoldAnswer
                }
                std::cmp::Ordering::Greater => Treatment::Hold,
                _ => Treatment::Pass,
            }
        });
        let mut child =
            bucket.serve_command("data").stderr(Stdio::null()).spawn().expect("the server starts");
        let target = held.recv_timeout(DEADLINE);
        child.kill().and_then(|()| child.wait()).expect("the server ends");
        eventually("the request has arrived", || bucket.proxy.is_idle());
        bucket.proxy.treat_all(Treatment::Pass);
        if target.expect("one more write").contains("/snapshots/") {
            assert!(last > 3, "a snapshot of {last} objects");
            assert_eq!(bucket.restored_keys(), ["key"]);
            return;
        }
        expect_said(&bucket.restore().0, 3, "holds no archive");
        if last == 3 {
            bucket.serve("data").stop();
            assert_eq!(bucket.restored_keys(), ["key"], "a restart completes the snapshot");
        }
    }
}

#[test]
fn what_a_rule_has_deleted_by_age_fails_check_and_restore_until_the_server_has_replaced_it() {
    let bucket = Bucket::new();
    let server = bucket.serve("data");
    put(&server, "old");
    until_archived(&server);
    let old = bucket.names("");
    put(&server, "new");
    server.stop();
    old.iter().for_each(|name| bucket.moto.delete(&bucket.name, name).expect("deleted"));
    for output in [bucket.run(&["check", &bucket.place]), bucket.restore().0] {
        expect_said(&output, 4, "no snapshot leads to the newest log");
    }
    let server = Server::start_command(bucket.serve_command("data"));
    eventually("a new snapshot is whole", || archive(&server, "restorable_since").is_string());
    assert_eq!(bucket.restored_keys(), ["new", "old"]);
}

#[test]
fn an_emptied_bucket_is_reported_and_receives_a_new_snapshot() {
    let bucket = Bucket::new();
    let empty = || {
        bucket
            .names("")
            .iter()
            .for_each(|name| bucket.moto.delete(&bucket.name, name).expect("deleted"))
    };
    let is_repaired = |server: &Server| {
        until_problem(server, "were deleted from the archive");
        eventually("the archive is complete again", || {
            !bucket.names("/snapshots/").is_empty() && archive(server, "behind_seconds") == 0
        });
        assert_eq!(archive(server, "problem_kinds"), serde_json::json!(["objects_lost"]));
        assert_eq!(bucket.restored_keys(), ["after", "before"]);
    };
    let server = bucket.serve("data");
    put(&server, "before");
    until_archived(&server);
    empty();
    put(&server, "after");
    is_repaired(&server);

    server.stop();
    empty();
    is_repaired(&Server::start_command(bucket.serve_command("data")));
}

#[test]
fn a_shutdown_that_leaves_writes_unarchived_exits_with_9() {
    let bucket = Bucket::new();
    bucket.serve("data").stop();
    let mut command = bucket.serve_command("data");
    command.env("KVSTORE_DRAIN_MS", "200");
    let mut server = Server::start_command(command);
    bucket.proxy.treat_all(Treatment::Answer(Answer::full()));
    put(&server, "unarchived");
    eventually("the metric is set", || {
        server.http_get("/metrics").contains("kvstore_archive_problem{kind=\"upload\"} 1\n")
    });
    server.signal(Signal::TERM);
    assert_eq!(server.wait().code(), Some(9), "{}", server.said());
}
