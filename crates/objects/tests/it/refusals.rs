//! The sentence for each refusal. What moto does not say comes from a mock, which was not compared with S3 itself.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimePrinter};
use kvstore_objects::Fault::{self, Unreachable, Wrong};
use kvstore_testkit::{Answer, Moto, Request, StorageProxy, free_port};
use object_store::{ObjectStore, ObjectStoreExt};

use crate::s3::{explained, opened};

const PLACE: &str = "s3://my-bucket/orders";
pub(crate) const EMPTY_LISTING: &str =
    "<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>";

/// What a listing fails with, and the number of its requests. The mock's address reads HOST.
async fn refused(answer: Answer, region: &str) -> (Fault, String, usize) {
    let mock = StorageProxy::mock(move |_| answer.clone()).unwrap();
    let (fault, text) = explained(in_region(&mock, region).list_with_delimiter(None).await);
    (fault, text.replace(&format!("127.0.0.1:{}", mock.port()), "HOST"), mock.requests().len())
}

fn in_region(mock: &StorageProxy, region: &str) -> Arc<dyn ObjectStore> {
    let mut variables = mock.variables();
    variables.insert("AWS_REGION", region.into());
    opened(PLACE, &variables)
}

fn moved() -> Answer {
    Answer::new(301, "").with("x-amz-bucket-region", "eu-central-1")
}

fn malformed() -> Answer {
    Answer::new(
        400,
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-central-1</Region></Error>",
    )
}

#[tokio::test]
async fn a_missing_bucket_is_no_missing_object() {
    let moto = Moto::shared().unwrap();
    let store = opened("s3://my-bukcet/orders", &moto.variables());
    let expected = (
        Wrong,
        format!(
            "there is no bucket `my-bukcet` at 127.0.0.1:{}; make it, or correct --archive",
            moto.port()
        ),
    );
    assert_eq!(explained(store.list_with_delimiter(None).await), expected);
    assert_eq!(explained(store.get(&"a".into()).await), expected);
    assert_eq!(explained(store.put(&"a".into(), "a".into()).await), expected);
    assert_eq!(explained(store.put_multipart(&"a".into()).await), expected);
    assert_eq!(explained(store.delete(&"a".into()).await), expected);
}

#[tokio::test]
async fn what_has_to_be_corrected_is_named_after_one_request() {
    let region =
        "the bucket is in eu-central-1, and AWS_REGION says us-east-1; correct it, or leave it out";
    for (answer, expected) in [
        (
            Answer::error(403, "AccessDenied", "Access Denied"),
            "the key AKIA…7Q may not list s3://my-bucket/orders; it needs s3:ListBucket, GetObject, PutObject and DeleteObject there",
        ),
        (
            Answer::error(403, "InvalidAccessKeyId", ""),
            "HOST does not know the key AKIA…7Q; correct AWS_ACCESS_KEY_ID, or AWS_ENDPOINT_URL",
        ),
        (
            Answer::error(400, "ExpiredToken", ""),
            "the session of the key AKIA…7Q is not valid any more; renew AWS_SESSION_TOKEN",
        ),
        (moved(), region),
        (malformed(), region),
        (
            Answer::new(301, ""),
            "HOST says that the bucket is elsewhere (301 Moved Permanently); correct AWS_ENDPOINT_URL or AWS_REGION",
        ),
        (
            Answer::new(200, "<html></html>"),
            "HOST is no object storage: it answers 200 OK with other content; correct AWS_ENDPOINT_URL",
        ),
        (
            Answer::error(403, "AccountProblem", "a\n\x1b[2Jb"),
            "HOST refuses to list s3://my-bucket/orders: 403 AccountProblem: a  [2Jb",
        ),
    ] {
        assert_eq!(refused(answer, "us-east-1").await, (Wrong, expected.into(), 1));
    }
}

#[tokio::test]
async fn a_wrong_clock_is_measured_by_the_date_of_the_answer() {
    for (minutes, side) in [(17, "17 minutes behind"), (-120, "120 minutes ahead of")] {
        let mock = StorageProxy::mock(move |_| {
            let date = DateTimePrinter::new().timestamp_to_rfc9110_string(
                &(Timestamp::now() + SignedDuration::from_mins(minutes)),
            );
            Answer::error(403, "RequestTimeTooSkewed", "The difference is too large.")
                .with("date", &date.unwrap())
        });
        let mock = mock.unwrap();
        let expected = format!(
            "this machine's clock is {side} the object storage, which takes 15 at most; `timedatectl set-ntp true`"
        );
        assert_eq!(
            explained(in_region(&mock, "").list_with_delimiter(None).await),
            (Wrong, expected.clone())
        );
        assert_eq!(explained(in_region(&mock, "").head(&"a".into()).await), (Wrong, expected));
    }
}

#[tokio::test]
async fn storage_that_is_busy_is_asked_again_and_storage_that_is_full_is_not() {
    let busy = "HOST can't serve now: 503 SlowDown: Please reduce your request rate.";
    assert_eq!(refused(Answer::slow_down(), "").await, (Unreachable, busy.into(), 5));
    for answer in [Answer::full(), Answer::error(403, "QuotaExceeded", "")] {
        let (fault, text, requests) = refused(answer, "").await;
        assert!(
            (fault, requests) == (Unreachable, 1)
                && text.starts_with("s3://my-bucket/orders is full ("),
            "{text}"
        );
    }
}

#[tokio::test]
async fn the_region_is_found_once_and_before_a_large_body_is_sent() {
    for refusal in [moved(), malformed().with("x-amz-bucket-region", "eu-central-1")] {
        let is_right =
            |request: &Request| request.header("authorization").contains("/eu-central-1/s3/");
        let stored = Answer::new(200, EMPTY_LISTING).with("etag", "\"1\"");
        let mock = StorageProxy::mock(move |request| match (is_right(request), &*request.method) {
            (false, _) => refusal.clone(),
            // The key has rights for the path alone.
            (true, "HEAD") => Answer::new(403, ""),
            (true, _) => stored.clone(),
        });
        let mock = mock.unwrap();
        let store = in_region(&mock, "");
        store.put(&"large".into(), vec![0; 1 << 20].into()).await.unwrap();
        store.list_with_delimiter(None).await.unwrap();
        let requests: Vec<_> = mock
            .requests()
            .iter()
            .map(|request| format!("{} {}", request.method, is_right(request)))
            .collect();
        assert_eq!(requests, ["HEAD false", "HEAD true", "PUT true", "GET true"]);
    }
}

#[tokio::test]
async fn a_region_in_an_answer_cannot_name_a_host() {
    let (fault, _, requests) =
        refused(Answer::new(301, "").with("x-amz-bucket-region", "127.0.0.1/"), "").await;
    assert_eq!((fault, requests), (Wrong, 1));
}

#[tokio::test]
async fn a_closed_port_does_not_answer() {
    let (mut variables, port) = (Moto::shared().unwrap().variables(), free_port().unwrap());
    variables.insert("AWS_ENDPOINT_URL", format!("http://127.0.0.1:{port}").into());
    let (fault, text) = explained(opened(PLACE, &variables).list_with_delimiter(None).await);
    assert!(
        fault == Unreachable
            && text.starts_with(&format!("127.0.0.1:{port} does not answer: Connection refused")),
        "{text}"
    );
}
