//! What the server and its verbs say of a place that can't be used, and their exit codes.

use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimePrinter};
use kvstore_testkit::{Answer, Treatment};

use super::bucket::{Bucket, expect_said, keys, put, until_archived, until_problem};
use crate::support::running::{Server, expect_exit, run};

const RIGHTS: &str = "it needs s3:ListBucket, GetObject, PutObject and DeleteObject there";
const NO_KEYS: &str =
    "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; profiles in ~/.aws are not read";

/// The first start, `restore` and `check` all end like this.
#[track_caller]
fn expect_refusal(bucket: &Bucket, code: i32, sentence: &str) {
    for output in [
        run(bucket.serve_command("data"), b""),
        bucket.restore().0,
        bucket.run(&["check", &bucket.place]),
    ] {
        expect_said(&output, code, &format!("error: {sentence}"));
    }
}

fn denied() -> Treatment {
    Treatment::Answer(Answer::error(403, "AccessDenied", "Access Denied"))
}

#[test]
fn a_bucket_that_is_not_there_and_missing_keys_are_named() {
    let mut bucket = Bucket::new();
    bucket.place = "s3://my-bukcet/orders".into();
    expect_refusal(
        &bucket,
        2,
        &format!(
            "there is no bucket `my-bukcet` at {}; make it, or correct --archive",
            bucket.host()
        ),
    );

    bucket.variables.retain(|name, _| !name.contains("KEY"));
    bucket.proxy.treat_all(Treatment::Answer(Answer::new(404, "")));
    expect_refusal(&bucket, 2, &format!("no credentials for s3://my-bukcet/orders: {NO_KEYS}"));
}

#[test]
fn missing_rights_a_wrong_clock_and_a_wrong_region_are_named() {
    let mut bucket = Bucket::new();
    bucket.proxy.treat_all(denied());
    expect_refusal(&bucket, 2, &format!("the key AKIA…7Q may not list {}; {RIGHTS}", bucket.place));

    bucket.proxy.script(|_| {
        let date = DateTimePrinter::new()
            .timestamp_to_rfc9110_string(&(Timestamp::now() + SignedDuration::from_mins(17)));
        Treatment::Answer(
            Answer::error(403, "RequestTimeTooSkewed", "").with("date", &date.expect("a date")),
        )
    });
    expect_refusal(
        &bucket,
        2,
        "this machine's clock is 17 minutes behind the object storage, which takes 15 at most; `timedatectl set-ntp true`",
    );

    bucket.variables.insert("AWS_REGION", "us-east-1".into());
    bucket.proxy.treat_all(Treatment::Answer(
        Answer::new(301, "").with("x-amz-bucket-region", "eu-central-1"),
    ));
    expect_refusal(
        &bucket,
        2,
        "the bucket is in eu-central-1, and AWS_REGION says us-east-1; correct it, or leave it out",
    );
}

#[test]
fn storage_that_cuts_each_connection_does_not_answer() {
    let bucket = Bucket::new();
    bucket.proxy.treat_all(Treatment::LoseRequest);
    expect_refusal(&bucket, 7, &format!("{} does not answer: ", bucket.host()));
}

#[test]
fn storage_that_stays_silent_is_given_up() {
    let bucket = Bucket::new();
    bucket.proxy.treat_all(Treatment::Hold);
    expect_said(
        &run(bucket.serve_command("data"), b""),
        7,
        &format!("{} does not answer: nothing came for 30 s", bucket.host()),
    );
}

#[test]
fn a_server_on_an_empty_disk_does_not_serve_an_empty_store() {
    let bucket = Bucket::new();
    let server = bucket.serve("data");
    put(&server, "kept");
    server.stop();
    let before = bucket.names("");
    expect_said(
        &run(bucket.serve_command("empty"), b""),
        2,
        &format!("{} holds another store, last written at ", bucket.place),
    );
    assert_eq!(bucket.names(""), before);
    // The advice can be followed in the same directory.
    expect_exit(&bucket.run(&["restore", &bucket.place, "--data-dir", "empty"]), 0);
    assert_eq!(keys(&bucket.serve("empty")), ["kept"]);
}

#[test]
fn a_later_start_serves_and_has_the_sentence_in_log_and_health() {
    let bucket = Bucket::new();
    bucket.serve("data").stop();
    bucket.proxy.treat_all(denied());
    let server = Server::start_command(bucket.serve_command("data"));
    put(&server, "meanwhile");
    until_problem(&server, RIGHTS);
    assert!(!server.wait_for(RIGHTS).contains("test-secret"));
    assert!(server.http_get("/readyz").starts_with("HTTP/1.1 200"));
    bucket.proxy.treat_all(Treatment::Pass);
    until_archived(&server);
    assert_eq!(bucket.restored_keys(), ["meanwhile"]);
}

#[test]
fn doctor_tries_each_right_and_leaves_no_object() {
    let bucket = Bucket::new();
    let doctor = || bucket.run(&["doctor", "--listen", "127.0.0.1:0", "--archive", &bucket.place]);
    expect_said(
        &doctor(),
        0,
        &format!(
            "ok       archive    an object was written, listed, read and deleted in {}",
            bucket.place
        ),
    );
    for (action, method, is_list) in [
        ("write to", "PUT", false),
        ("list", "GET", true),
        ("read", "GET", false),
        ("delete in", "DELETE", false),
    ] {
        assert_eq!(bucket.names(""), [""; 0], "before {action}");
        bucket.proxy.script(move |request| {
            if request.method == method && request.is_list() == is_list {
                denied()
            } else {
                Treatment::Pass
            }
        });
        let output = doctor();
        expect_said(
            &output,
            1,
            &format!("PROBLEM  archive    the key AKIA…7Q may not {action} {}\n", bucket.place),
        );
        expect_said(&output, 1, &format!("-> {RIGHTS}\n"));
    }
}
