//! Tests the message for each S3 error. Errors that moto cannot produce come from a mock, which has
//! not been compared with real S3.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimePrinter};
use kvstore_objects::StorageErrorKind::{self, Misconfigured, Unreachable};
use kvstore_testkit::{MockResponse, Moto, StorageProxy, StorageRequest, free_port};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::s3::{kind_and_message, open_store};

const LOCATION: &str = "s3://my-bucket/orders";
pub(crate) const EMPTY_LISTING: &str =
    "<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>";

/// Lists a bucket on a mock that always sends `response`. Returns the error kind, the message and
/// the number of requests. The mock's address is replaced by `HOST` in the message.
async fn list_error(response: MockResponse, region: &str) -> (StorageErrorKind, String, usize) {
    let mock = StorageProxy::mock(move |_| response.clone()).unwrap();
    let (kind, text) = kind_and_message(in_region(&mock, region).list_with_delimiter(None).await);
    (kind, text.replace(&format!("127.0.0.1:{}", mock.port()), "HOST"), mock.requests().len())
}

fn in_region(mock: &StorageProxy, region: &str) -> Arc<dyn ObjectStore> {
    let mut variables = mock.variables();
    variables.insert("AWS_REGION", region.into());
    open_store(LOCATION, &variables)
}

fn moved() -> MockResponse {
    MockResponse::new(301, "").with_header("x-amz-bucket-region", "eu-central-1")
}

fn malformed() -> MockResponse {
    MockResponse::new(
        400,
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-central-1</Region></Error>",
    )
}

#[tokio::test]
async fn folded_header_of_a_proxy_is_not_an_error() {
    for policy in ["default-src 'self';\r\n\timg-src *", "default-src 'self';\n    img-src *"] {
        let response =
            MockResponse::new(200, EMPTY_LISTING).with_header("content-security-policy", policy);
        let mock = StorageProxy::mock(move |_| response.clone()).unwrap();

        let listing = in_region(&mock, "us-east-1").list_with_delimiter(None).await;
        assert!(listing.expect(policy).objects.is_empty());
    }
}

#[tokio::test]
async fn missing_bucket_is_not_reported_as_missing_object() {
    let moto = Moto::shared().unwrap();
    let store = open_store("s3://my-bukcet/orders", &moto.variables());
    let expected = (
        Misconfigured,
        format!(
            "the bucket `my-bukcet` does not exist at 127.0.0.1:{}; create it, or correct \
             --archive",
            moto.port()
        ),
    );
    assert_eq!(kind_and_message(store.list_with_delimiter(None).await), expected);
    assert_eq!(kind_and_message(store.get(&"a".into()).await), expected);
    assert_eq!(kind_and_message(store.put(&"a".into(), "a".into()).await), expected);
    assert_eq!(kind_and_message(store.put_multipart(&"a".into()).await), expected);
    assert_eq!(kind_and_message(store.delete(&"a".into()).await), expected);
}

#[tokio::test]
async fn misconfiguration_is_explained_without_retries() {
    let region = "the bucket is in eu-central-1, but AWS_REGION is set to us-east-1; correct or \
        unset it";
    for (response, expected) in [
        (
            MockResponse::error(403, "AccessDenied", "Access Denied"),
            "the key AKIA…7Q is not allowed to list s3://my-bucket/orders; it needs the \
             permissions s3:ListBucket, GetObject, PutObject and DeleteObject",
        ),
        (
            MockResponse::error(403, "InvalidAccessKeyId", ""),
            "HOST does not recognize the key AKIA…7Q; correct AWS_ACCESS_KEY_ID or \
             AWS_ENDPOINT_URL",
        ),
        (
            MockResponse::error(400, "ExpiredToken", ""),
            "the session token of the key AKIA…7Q has expired or is invalid; renew \
             AWS_SESSION_TOKEN",
        ),
        (moved(), region),
        (malformed(), region),
        (
            MockResponse::new(301, ""),
            "HOST reports that the bucket is at another endpoint (301 Moved Permanently); correct \
             AWS_ENDPOINT_URL or AWS_REGION",
        ),
        (
            MockResponse::new(200, "<html></html>"),
            "HOST is not an object store: it responded with 200 OK and unexpected content; \
             correct AWS_ENDPOINT_URL",
        ),
        (
            MockResponse::error(403, "AccountProblem", "a\n\x1b[2Jb"),
            "HOST rejected the request to list s3://my-bucket/orders: 403 AccountProblem: a  [2Jb",
        ),
    ] {
        assert_eq!(list_error(response, "us-east-1").await, (Misconfigured, expected.into(), 1));
    }
}

#[tokio::test]
async fn clock_skew_is_measured_from_the_date_header() {
    for (minutes, side) in [(17, "17 minutes behind"), (-120, "120 minutes ahead of")] {
        let mock = StorageProxy::mock(move |_| {
            let date = DateTimePrinter::new().timestamp_to_rfc9110_string(
                &(Timestamp::now() + SignedDuration::from_mins(minutes)),
            );
            MockResponse::error(403, "RequestTimeTooSkewed", "The difference is too large.")
                .with_header("date", &date.unwrap())
        });
        let mock = mock.unwrap();
        let expected = format!(
            "this machine's clock is {side} the object store's clock, but the limit is 15 \
             minutes; run `timedatectl set-ntp true`"
        );
        assert_eq!(
            kind_and_message(in_region(&mock, "").list_with_delimiter(None).await),
            (Misconfigured, expected.clone())
        );
        assert_eq!(
            kind_and_message(in_region(&mock, "").head(&"a".into()).await),
            (Misconfigured, expected)
        );
    }
}

#[tokio::test]
async fn busy_storage_is_retried_but_full_storage_is_not() {
    let busy = "HOST is temporarily unavailable: 503 SlowDown: Please reduce your request rate.";
    assert_eq!(list_error(MockResponse::slow_down(), "").await, (Unreachable, busy.into(), 5));
    for response in [MockResponse::full(), MockResponse::error(403, "QuotaExceeded", "")] {
        let (kind, text, requests) = list_error(response, "").await;
        assert!(
            (kind, requests) == (Unreachable, 1)
                && text.starts_with("s3://my-bucket/orders is full ("),
            "{text}"
        );
    }
}

#[tokio::test]
async fn region_is_discovered_once_before_a_large_upload() {
    for region_error in [moved(), malformed().with_header("x-amz-bucket-region", "eu-central-1")] {
        let has_right_region = |request: &StorageRequest| {
            request.header("authorization").contains("/eu-central-1/s3/")
        };
        let stored = MockResponse::new(200, EMPTY_LISTING).with_header("etag", "\"1\"");
        let mock = StorageProxy::mock(move |request| {
            match (has_right_region(request), &*request.method) {
                (false, _) => region_error.clone(),
                // The access key only has permissions for the archive's path, so a `HEAD` of the
                // bucket is denied.
                (true, "HEAD") => MockResponse::new(403, ""),
                (true, _) => stored.clone(),
            }
        });
        let mock = mock.unwrap();
        let store = in_region(&mock, "");
        store.put(&"large".into(), vec![0; 1 << 20].into()).await.unwrap();
        store.list_with_delimiter(None).await.unwrap();
        let requests: Vec<_> = mock
            .requests()
            .iter()
            .map(|request| format!("{} {}", request.method, has_right_region(request)))
            .collect();
        assert_eq!(requests, ["HEAD false", "HEAD true", "PUT true", "GET true"]);
    }
}

#[tokio::test]
async fn region_in_a_response_cannot_inject_a_host() {
    let (kind, _, requests) =
        list_error(MockResponse::new(301, "").with_header("x-amz-bucket-region", "127.0.0.1/"), "")
            .await;
    assert_eq!((kind, requests), (Misconfigured, 1));
}

#[tokio::test]
async fn closed_port_is_reported_as_unreachable() {
    let (mut variables, port) = (Moto::shared().unwrap().variables(), free_port().unwrap());
    variables.insert("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}").into());
    let (kind, text) =
        kind_and_message(open_store(LOCATION, &variables).list_with_delimiter(None).await);
    assert!(
        kind == Unreachable
            && text.starts_with(&format!("127.0.0.1:{port} is not responding: Connection refused")),
        "{text}"
    );
}
