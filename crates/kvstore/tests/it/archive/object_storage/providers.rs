//! Tests the requirements and quirks of real object stores, which the proxy simulates on top of
//! moto.

use kvstore_testkit::{MockResponse, ProxyAction, StorageRequest};

use super::bucket::{BucketFixture, expect_output, put, wait_until_archived};
use crate::support::{
    noise::noise,
    running::{ServerProcess, expect_exit, run},
};

fn reject(status: u16, code: &str, message: &str) -> ProxyAction {
    ProxyAction::Respond(MockResponse::error(status, code, message))
}

/// Starts a server whose first snapshot needs a multipart upload, and returns the requests that it
/// sent.
fn archive_large_store(bucket: &BucketFixture) -> Vec<StorageRequest> {
    let server = ServerProcess::start(&bucket.path("data"), &[]);
    expect_exit(&server.client(&["put", "large", "-"], &noise(1, 9 << 20)), 0);
    server.stop();
    let server = bucket.serve("data");
    put(&server, "small");
    server.stop();
    assert_eq!(bucket.restored_keys(), ["large", "small"]);
    let requests = bucket.proxy.requests();
    assert!(requests.iter().any(|request| request.target.contains("partNumber")));
    requests
}

#[test]
fn every_upload_has_the_checksum_that_object_lock_requires() {
    let bucket = BucketFixture::new();
    bucket.proxy.script(|request| match (&*request.method, request.header("content-md5")) {
        ("PUT", "") => reject(400, "InvalidRequest", "Content-MD5 is required with Object Lock"),
        _ => ProxyAction::Pass,
    });
    let requests = archive_large_store(&bucket);
    let empty = requests
        .iter()
        .find(|request| request.method == "PUT" && request.length() == 0)
        .expect("the upload of the empty marker object");
    assert_eq!(empty.header("content-md5"), "1B2M2Y8AsgTpgAmY7PhCfg==");
}

#[test]
fn uploads_request_server_side_encryption_with_the_configured_key() {
    let mut bucket = BucketFixture::new();
    bucket.variables.insert("AWS_SSE_KMS_KEY_ID", "alias/orders".into());
    for request in archive_large_store(&bucket) {
        let creates_object = request.method == "PUT" && !request.target.contains("partNumber")
            || request.target.contains("?uploads");
        let sent = (
            request.header("x-amz-server-side-encryption"),
            request.header("x-amz-server-side-encryption-aws-kms-key-id"),
        );
        assert_eq!(
            sent,
            if creates_object { ("aws:kms", "alias/orders") } else { ("", "") },
            "{request:?}"
        );
    }
    for (algorithm, message) in
        [("AES256", "cannot be used with AES256"), ("rot13", "use one of AES256, aws:kms")]
    {
        bucket.variables.insert("AWS_SERVER_SIDE_ENCRYPTION", algorithm.into());
        expect_output(&bucket.restore().0, 2, message);
    }
}

#[test]
fn errors_include_the_message_of_the_provider() {
    let mut bucket = BucketFixture::new();
    bucket.proxy.apply_to_all(reject(
        403,
        "AccessDenied",
        "User is not authorized to perform: kms:GenerateDataKey on &quot;orders&quot;",
    ));
    expect_output(
        &bucket.restore().0,
        2,
        "not authorized to perform: kms:GenerateDataKey on \"orders\"); it needs \
         kms:GenerateDataKey",
    );

    bucket.variables.insert("AWS_SESSION_TOKEN", "hidden-session".into());
    bucket.proxy.apply_to_all(reject(403, "InvalidAccessKeyId", "hidden-session is unknown"));
    expect_output(
        &bucket.restore().0,
        2,
        &format!("which may have expired ({} responded: … is unknown)", bucket.host()),
    );
}

#[test]
fn a_truncated_listing_without_a_next_page_is_rejected() {
    let bucket = BucketFixture::new();
    bucket.serve("data").stop();
    for token in ["", "<NextContinuationToken>same</NextContinuationToken>"] {
        let page =
            format!("<ListBucketResult><IsTruncated>true</IsTruncated>{token}</ListBucketResult>");
        bucket.proxy.script(move |request| {
            if request.is_list() {
                ProxyAction::Respond(MockResponse::new(200, &page))
            } else {
                ProxyAction::Pass
            }
        });
        expect_output(
            &bucket.run(&["restore", &bucket.location, "--data-dir", "new", "--if-new"]),
            2,
            "is truncated",
        );
        expect_output(&bucket.run(&["check", &bucket.location]), 2, "is truncated");
    }
}

#[test]
fn doctor_finds_the_request_size_limit_of_a_proxy() {
    let bucket = BucketFixture::new();
    let too_large =
        || ProxyAction::Respond(MockResponse::new(413, "<html>Request Entity Too Large</html>"));
    bucket.proxy.script(
        move |request| if request.length() > 1 << 20 { too_large() } else { ProxyAction::Pass },
    );
    expect_output(
        &bucket.run(&["doctor", "--listen", "127.0.0.1:0", "--archive", &bucket.location]),
        1,
        "raise the request size limit",
    );
}

#[test]
fn the_first_start_rejects_credentials_without_read_permission() {
    let bucket = BucketFixture::new();
    let is_read = |request: &StorageRequest| {
        ["GET", "HEAD"].contains(&&*request.method) && !request.is_list()
    };
    bucket.proxy.script(move |request| {
        if is_read(request) { reject(403, "AccessDenied", "") } else { ProxyAction::Pass }
    });
    expect_output(&run(bucket.serve_command("data"), b""), 2, "is not allowed to read");
    assert_eq!(bucket.object_names(""), [""; 0]);
}

#[test]
fn the_first_start_rejects_a_location_with_the_files_of_another_application() {
    let bucket = BucketFixture::new();
    bucket
        .moto
        .put(&bucket.name, &format!("orders/files/{}", "ab".repeat(32)), b"an upload")
        .expect("stored");
    expect_output(
        &run(bucket.serve_command("data"), b""),
        2,
        "already contains objects under files/",
    );
}

#[test]
fn status_downloads_no_data() {
    let bucket = BucketFixture::new();
    let server = bucket.serve("data");
    put(&server, "k");
    wait_until_archived(&server);
    let revision = format!("(revision {})", server.revision("k"));
    server.stop();
    let before = bucket.proxy.requests().len();
    expect_output(&bucket.run(&["archive", "status", &bucket.location]), 0, &revision);
    let requests = bucket.proxy.requests().split_off(before);
    assert!(
        requests.iter().all(|request| request.is_list() || request.target.contains("/snapshots/")),
        "{requests:?}"
    );
}
