//! Tests the paths, queries and headers that the client sends.

use kvstore_client::{BatchItem, Client, PageQuery};
use kvstore_types::{Condition, Key, Revision};

use crate::scripted::{response, serve};

fn page(more: &str) -> crate::scripted::ScriptStep {
    response(
        "200 OK",
        &["Content-Type: application/json"],
        &format!(r#"{{"count":0,"results":[],{more}}}"#),
    )
}

#[tokio::test]
async fn pagination_continues_after_an_empty_page() {
    let (url, served) =
        serve(vec![page(r#""has_more":true,"next_cursor":"a/&b""#), page(r#""has_more":false"#)])
            .await;
    let client = Client::new(&url, None).expect("an address");
    let mut pages = client.pages(&PageQuery {
        prefix: Some("a".into()),
        reverse: true,
        ..PageQuery::default()
    });
    assert_eq!(pages.next_page().await.expect("a page"), Some(vec![]));
    assert_eq!(pages.next_page().await.expect("a page"), Some(vec![]));
    assert_eq!(pages.next_page().await.expect("the end"), None);
    let requests = served.await.expect("served");
    assert!(
        requests[0].starts_with("get /kv-store/v1/kv/?prefix=a&reverse=true http"),
        "{}",
        requests[0]
    );
    assert!(
        requests[1].starts_with("get /kv-store/v1/kv/?prefix=a&reverse=true&cursor=a%2f%26b http"),
        "{}",
        requests[1]
    );
}

#[tokio::test]
async fn inconsistent_page_is_an_error() {
    for more in [r#""has_more":true"#, r#""has_more":false,"next_cursor":"a""#] {
        let (url, served) = serve(vec![page(more)]).await;
        let got = Client::new(&url, None)
            .expect("an address")
            .pages(&PageQuery::default())
            .next_page()
            .await;
        assert!(got.is_err(), "{more} gave {got:?}");
        served.await.expect("served");
    }
}

#[tokio::test]
async fn conditional_batch_is_sent_to_the_batch_endpoint() {
    let (url, served) = serve(vec![response(
        "200 OK",
        &["Content-Type: application/json"],
        r#"{"count":1,"revision":3}"#,
    )])
    .await;
    let item = BatchItem {
        key: Key::new("k").expect("a key"),
        value: bytes::Bytes::from_static(b"\xff"),
        ttl: None,
        condition: Some(Condition::Revision(Revision(2))),
    };
    let result =
        Client::new(&url, None).expect("an address").batch(&[item], None).await.expect("stored");
    assert_eq!((result.count, result.revision), (1, Some(Revision(3))));
    let request = &served.await.expect("served")[0];
    assert!(request.starts_with("post /kv-store/v1/kv/batch/ http"), "{request}");
    assert!(
        request.contains("prefer: return=minimal")
            && request.contains("content-type: application/json"),
        "{request}"
    );
}
