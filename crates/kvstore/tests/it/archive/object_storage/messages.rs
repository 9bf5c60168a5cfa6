//! Tests the error messages and exit codes of the server and the commands when an archive location
//! is unusable.

use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimePrinter};
use kvstore_testkit::{MockResponse, ProxyAction};

use super::bucket::{
    BucketFixture, expect_output, keys, put, wait_for_problem, wait_until_archived,
};
use crate::support::running::{ServerProcess, expect_exit, run};

const PERMISSIONS_HINT: &str =
    "it needs the permissions s3:ListBucket, GetObject, PutObject and DeleteObject";
const CREDENTIALS_HINT: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read";

/// Asserts that the first startup, `restore` and `check` all fail with this exit code and message.
#[track_caller]
fn expect_error(bucket: &BucketFixture, code: i32, message: &str) {
    for output in [
        run(bucket.serve_command("data"), b""),
        bucket.restore().0,
        bucket.run(&["check", &bucket.location]),
    ] {
        expect_output(&output, code, &format!("error: {message}"));
    }
}

fn denied() -> ProxyAction {
    ProxyAction::Respond(MockResponse::error(403, "AccessDenied", "Access Denied"))
}

#[test]
fn missing_bucket_and_missing_credentials_are_reported() {
    let mut bucket = BucketFixture::new();
    bucket.location = "s3://my-bukcet/orders".into();
    expect_error(
        &bucket,
        2,
        &format!(
            "the bucket `my-bukcet` does not exist at {}; create it, or correct --archive",
            bucket.host()
        ),
    );

    bucket.variables.retain(|name, _| !name.contains("KEY"));
    bucket.proxy.apply_to_all(ProxyAction::Respond(MockResponse::new(404, "")));
    expect_error(
        &bucket,
        2,
        &format!("no credentials for s3://my-bukcet/orders: {CREDENTIALS_HINT}"),
    );
}

#[test]
fn missing_permissions_clock_skew_and_wrong_region_are_reported() {
    let mut bucket = BucketFixture::new();
    bucket.proxy.apply_to_all(denied());
    expect_error(
        &bucket,
        2,
        &format!("the key AKIA…7Q is not allowed to list {}; {PERMISSIONS_HINT}", bucket.location),
    );

    bucket.proxy.script(|_| {
        let date = DateTimePrinter::new()
            .timestamp_to_rfc9110_string(&(Timestamp::now() + SignedDuration::from_mins(17)));
        ProxyAction::Respond(
            MockResponse::error(403, "RequestTimeTooSkewed", "")
                .with_header("date", &date.expect("a date")),
        )
    });
    expect_error(
        &bucket,
        2,
        "this machine's clock is 17 minutes behind the object store's clock, but the limit is 15 \
         minutes; run `timedatectl set-ntp true`",
    );

    bucket.variables.insert("AWS_REGION", "us-east-1".into());
    bucket.proxy.apply_to_all(ProxyAction::Respond(
        MockResponse::new(301, "").with_header("x-amz-bucket-region", "eu-central-1"),
    ));
    expect_error(
        &bucket,
        2,
        "the bucket is in eu-central-1, but AWS_REGION is set to us-east-1; correct or unset it",
    );
}

#[test]
fn storage_that_drops_connections_is_reported_as_unreachable() {
    let bucket = BucketFixture::new();
    bucket.proxy.apply_to_all(ProxyAction::DropRequest);
    expect_error(&bucket, 7, &format!("{} is not responding: ", bucket.host()));
}

#[test]
fn unresponsive_storage_times_out() {
    let bucket = BucketFixture::new();
    bucket.proxy.apply_to_all(ProxyAction::Hold);
    expect_output(
        &run(bucket.serve_command("data"), b""),
        7,
        &format!("{} is not responding: nothing was received for 30 s", bucket.host()),
    );
}

#[test]
fn a_server_on_an_empty_disk_does_not_serve_an_empty_store() {
    let bucket = BucketFixture::new();
    let server = bucket.serve("data");
    put(&server, "kept");
    server.stop();
    let before = bucket.object_names("");
    expect_output(
        &run(bucket.serve_command("empty"), b""),
        2,
        &format!(
            "{} already contains the archive of a different store (last write: ",
            bucket.location
        ),
    );
    assert_eq!(bucket.object_names(""), before);
    // The suggested restore must work in the same directory.
    expect_exit(&bucket.run(&["restore", &bucket.location, "--data-dir", "empty"]), 0);
    assert_eq!(keys(&bucket.serve("empty")), ["kept"]);
}

#[test]
fn restart_serves_despite_archive_error_and_reports_it() {
    let bucket = BucketFixture::new();
    bucket.serve("data").stop();
    bucket.proxy.apply_to_all(denied());
    let server = ServerProcess::start_command(bucket.serve_command("data"));
    put(&server, "meanwhile");
    wait_for_problem(&server, PERMISSIONS_HINT);
    assert!(!server.wait_for(PERMISSIONS_HINT).contains("test-secret"));
    assert!(server.http_get("/readyz").starts_with("HTTP/1.1 200"));
    bucket.proxy.apply_to_all(ProxyAction::Pass);
    wait_until_archived(&server);
    assert_eq!(bucket.restored_keys(), ["meanwhile"]);
}

#[test]
fn doctor_checks_each_permission_and_leaves_no_objects() {
    let bucket = BucketFixture::new();
    let doctor =
        || bucket.run(&["doctor", "--listen", "127.0.0.1:0", "--archive", &bucket.location]);
    expect_output(
        &doctor(),
        0,
        &format!(
            "ok       archive    an object was written, listed, read and deleted in {}",
            bucket.location
        ),
    );
    for (action, method, is_list) in [
        ("write to", "PUT", false),
        ("list", "GET", true),
        ("read", "GET", false),
        ("delete from", "DELETE", false),
    ] {
        assert_eq!(bucket.object_names(""), [""; 0], "before {action}");
        bucket.proxy.script(move |request| {
            if request.method == method && request.is_list() == is_list {
                denied()
            } else {
                ProxyAction::Pass
            }
        });
        let output = doctor();
        expect_output(
            &output,
            1,
            &format!(
                "PROBLEM  archive    the key AKIA…7Q is not allowed to {action} {}\n",
                bucket.location
            ),
        );
        expect_output(&output, 1, &format!("-> {PERMISSIONS_HINT}\n"));
    }
}
