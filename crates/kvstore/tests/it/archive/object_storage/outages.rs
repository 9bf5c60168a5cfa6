//! Tests object storage that is slow, fills up or expires objects, and a server that is killed
//! while it uploads a snapshot.

use std::{
    process::Stdio,
    sync::mpsc,
    time::{Duration, Instant},
};

use kvstore_testkit::{MockResponse, ProxyAction, wait_until};
use rustix::process::Signal;

use super::bucket::{
    BucketFixture, archive_health_field, expect_output, put, wait_for_problem, wait_until_archived,
};
use crate::support::{
    noise::noise,
    running::{DEADLINE, ServerProcess, eventually, expect_exit},
};

/// The upload takes longer than the 30-second idle timeout, but must not time out while it makes
/// progress.
#[test]
fn large_write_is_uploaded_in_one_attempt_at_10_kb_per_second() {
    let bucket = BucketFixture::new();
    let server = bucket.serve("data");
    bucket.proxy.apply_to_all(ProxyAction::Slow(10_000));
    let (value, started) = (noise(1, 320_000), Instant::now());
    expect_exit(&server.client(&["put", "large", "-"], &value), 0);
    wait_until("the upload", 3 * DEADLINE, || {
        Ok(archive_health_field(&server, "behind_seconds") == 0)
    })
    .expect("the upload finishes in time");
    assert!(started.elapsed() >= Duration::from_secs(32));
    assert_eq!(
        bucket.proxy.requests().iter().filter(|request| request.length() >= value.len()).count(),
        1
    );
    bucket.proxy.apply_to_all(ProxyAction::Pass);
    assert_eq!(bucket.restored_keys(), ["large"]);
}

#[test]
fn full_storage_blocks_no_writes_and_archive_catches_up_later() {
    let bucket = BucketFixture::new();
    let server = bucket.serve("data");
    put(&server, "a");
    wait_until_archived(&server);
    bucket.proxy.script(|request| {
        if request.method == "PUT" {
            ProxyAction::Respond(MockResponse::full())
        } else {
            ProxyAction::Pass
        }
    });
    put(&server, "b");
    wait_for_problem(&server, &format!("{} is full (507 XMinioStorageFull", bucket.location));
    put(&server, "c");
    assert_ne!(archive_health_field(&server, "behind_seconds"), 0);
    assert_eq!(bucket.restored_keys(), ["a"]);
    bucket.proxy.apply_to_all(ProxyAction::Pass);
    wait_until_archived(&server);
    assert_eq!(bucket.restored_keys(), ["a", "b", "c"]);
}

/// Kills the server after the first write request of a snapshot upload, then after the second, and
/// so on. This covers every possible state of the bucket, because only write requests change it.
#[test]
fn snapshot_upload_is_atomic_if_the_server_is_killed() {
    let mut bucket = BucketFixture::new();
    let server = ServerProcess::start(&bucket.path("data"), &[]);
    put(&server, "key");
    server.stop();
    for writes_before_kill in 1.. {
        bucket.location = format!("s3://{}/killed-after-{writes_before_kill}", bucket.name);
        let ((sender, held), mut writes) = (mpsc::channel(), 0);
        bucket.proxy.script(move |request| {
            writes += usize::from(request.method == "PUT");
            match writes.cmp(&writes_before_kill) {
                std::cmp::Ordering::Equal
                    if request.method == "PUT" && sender.send(request.target.clone()).is_ok() =>
                {
                    ProxyAction::HoldResponse
                }
                std::cmp::Ordering::Greater => ProxyAction::Hold,
                _ => ProxyAction::Pass,
            }
        });
        let mut child =
            bucket.serve_command("data").stderr(Stdio::null()).spawn().expect("the server starts");
        let target = held.recv_timeout(DEADLINE);
        child.kill().and_then(|()| child.wait()).expect("the server exits");
        eventually("the proxy has no request in progress", || bucket.proxy.is_idle());
        bucket.proxy.apply_to_all(ProxyAction::Pass);
        if target.expect("one more write").contains("/snapshots/") {
            assert!(writes_before_kill > 3, "the snapshot has only {writes_before_kill} objects");
            assert_eq!(bucket.restored_keys(), ["key"]);
            return;
        }
        expect_output(&bucket.restore().0, 3, "contains no archive");
        if writes_before_kill == 3 {
            bucket.serve("data").stop();
            assert_eq!(bucket.restored_keys(), ["key"], "a restart completes the snapshot");
        }
    }
}

#[test]
fn expired_objects_fail_check_and_restore_until_they_are_replaced() {
    let bucket = BucketFixture::new();
    let server = bucket.serve("data");
    put(&server, "old");
    wait_until_archived(&server);
    let old = bucket.object_names("");
    put(&server, "new");
    server.stop();
    old.iter().for_each(|name| bucket.moto.delete(&bucket.name, name).expect("deleted"));
    for output in [bucket.run(&["check", &bucket.location]), bucket.restore().0] {
        expect_output(&output, 4, "to restore the newest log from");
    }
    let server = ServerProcess::start_command(bucket.serve_command("data"));
    eventually("a new snapshot is complete", || {
        archive_health_field(&server, "restorable_since").is_string()
    });
    assert_eq!(bucket.restored_keys(), ["new", "old"]);
}

#[test]
fn an_emptied_bucket_is_reported_and_receives_a_new_snapshot() {
    let bucket = BucketFixture::new();
    let empty = || {
        bucket
            .object_names("")
            .iter()
            .for_each(|name| bucket.moto.delete(&bucket.name, name).expect("deleted"))
    };
    let assert_repaired = |server: &ServerProcess| {
        wait_for_problem(server, "were deleted from the archive");
        eventually("the archive is complete again", || {
            !bucket.object_names("/snapshots/").is_empty()
                && archive_health_field(server, "behind_seconds") == 0
        });
        assert_eq!(
            archive_health_field(server, "problem_kinds"),
            serde_json::json!(["objects_lost"])
        );
        assert_eq!(bucket.restored_keys(), ["after", "before"]);
    };
    let server = bucket.serve("data");
    put(&server, "before");
    wait_until_archived(&server);
    empty();
    put(&server, "after");
    assert_repaired(&server);

    server.stop();
    empty();
    assert_repaired(&ServerProcess::start_command(bucket.serve_command("data")));
}

#[test]
fn a_shutdown_that_leaves_writes_unarchived_exits_with_9() {
    let bucket = BucketFixture::new();
    bucket.serve("data").stop();
    let mut command = bucket.serve_command("data");
    command.env("KVSTORE_DRAIN_MS", "200");
    let mut server = ServerProcess::start_command(command);
    bucket.proxy.apply_to_all(ProxyAction::Respond(MockResponse::full()));
    put(&server, "unarchived");
    eventually("the metric is set", || {
        server.http_get("/metrics").contains("kvstore_archive_problem{kind=\"upload\"} 1\n")
    });
    server.signal(Signal::TERM);
    assert_eq!(server.wait().code(), Some(9), "{}", server.log());
}
