//! Tests how many object storage requests a server sends, because they determine the cost. Also
//! runs the first three commands in `docs/operations/backup.md`.

use std::path::Path;

use super::bucket::{BucketFixture, keys, put, wait_until_archived};
use crate::support::running::{ServerProcess, eventually, expect_exit, run};

#[test]
fn archiving_sends_minimal_requests_and_restore_follows_pagination() {
    let bucket = BucketFixture::new();
    // A new snapshot triggers listings, so take the first snapshot in an earlier run and count only
    // after a restart.
    bucket.serve("data").stop();
    let server = bucket.serve("data");
    let before = bucket.proxy.requests().len();
    let written: Vec<_> = (0..7).map(|number| format!("key-{number}")).collect();
    for key in &written {
        put(&server, key);
        wait_until_archived(&server);
    }
    eventually("the archive is verified", || {
        bucket
            .proxy
            .requests()
            .iter()
            .skip(before)
            .any(|request| request.target.contains("start-after"))
    });
    server.stop();

    let mut requests = bucket.proxy.requests().split_off(before);
    requests.retain(|request| request.method != "HEAD" && !request.is_list());
    assert!(
        requests.iter().all(|request| request.method == "PUT" && request.target.contains("/log/")),
        "{requests:?}"
    );
    assert_eq!(requests.len(), written.len(), "{requests:?}");

    assert_eq!(bucket.restored_keys(), written);
    assert!(
        bucket.proxy.requests().iter().any(|request| request.target.contains("continuation-token"))
    );
}

#[test]
fn documented_commands_restore_latest_state_and_a_point_in_time() {
    let page = std::fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations/backup.md"),
    )
    .expect("the page");
    let lines: Vec<_> =
        page.lines().filter_map(|line| line.strip_prefix("kvstore ")).take(3).collect();
    let bucket = BucketFixture::new();
    let command = |line: &str, time: &str| {
        let line = line.replace("my-bucket", &bucket.name).replace("2026-12-21T12:00:00Z", time);
        let mut command = bucket.command(&line.split(' ').collect::<Vec<_>>());
        command.env("KVSTORE_LISTEN", "127.0.0.1:0");
        command
    };
    let server = ServerProcess::start_command(command(lines[0], ""));
    wait_until_archived(&server);
    put(&server, "order:17");
    let before = jiff::Timestamp::now().to_string();
    expect_exit(&server.client(&["delete", "--prefix", "order:", "--yes"], b""), 0);
    put(&server, "last");
    server.stop();
    std::fs::remove_dir_all(bucket.path("kvstore-data")).expect("the data directory is removed");

    for (line, data_dir, key) in
        [(lines[1], "kvstore-data", "last"), (lines[2], "monday", "order:17")]
    {
        expect_exit(&run(command(line, &before), b""), 0);
        assert_eq!(keys(&ServerProcess::start(&bucket.path(data_dir), &[])), [key]);
    }
}
