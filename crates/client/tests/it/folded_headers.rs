//! Tests responses with a header whose value spans several lines, as a proxy may add one.

use kvstore_client::{Client, PageQuery};

use crate::scripted::{response, serve};

#[tokio::test]
async fn response_with_a_folded_header_is_read() {
    // nginx copies the line break from its configuration file, which usually has no CR.
    for fold in ["\r\n ", "\r\n\t", "\n    ", "\n\t", "\n  \n  "] {
        let policy = format!("Content-Security-Policy: default-src 'self';{fold}img-src *;{fold}");
        let headers = [policy.as_str(), "Content-Type: application/json"];
        let page = r#"{"count":0,"results":[],"has_more":false}"#;
        let (url, _) = serve(vec![response("200 OK", &headers, page)]).await;

        let client = Client::new(&url, None).expect("an address");
        let read = client.pages(&PageQuery::default()).next_page().await;
        assert_eq!(read.map_err(|error| error.to_string()), Ok(Some(vec![])), "{fold:?}");
    }
}
