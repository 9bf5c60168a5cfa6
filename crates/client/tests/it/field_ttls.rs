//! Tests that a request for field TTLs also works with a server that rejects its parameter.

use kvstore_client::{Client, PageQuery};
use kvstore_types::Key;

use crate::scripted::{ScriptStep, response, serve};

const ELEMENTS: &str = r#"{"key":"h","type":"hash","length":0,"revision":1,"elements":[]}"#;
const FIRST_PAGE: &str = r#"{"count":0,"results":[],"has_more":true,"next_cursor":"a"}"#;

fn success(body: &str) -> ScriptStep {
    response("200 OK", &["Content-Type: application/json"], body)
}

fn bad_query(detail: &str) -> ScriptStep {
    let body = serde_json::json!({
        "type": "urn:kvstore:problem:bad-query", "title": "t", "status": 400, "detail": detail,
    });
    response("400 Bad Request", &["Content-Type: application/problem+json"], &body.to_string())
}

fn unknown_parameter(name: &str) -> ScriptStep {
    bad_query(&format!("Unknown parameter {name:?}. Supported parameters: limit, cursor."))
}

fn which_contain(requests: &[String], parameter: &str) -> Vec<bool> {
    requests.iter().map(|request| request.contains(parameter)).collect()
}

#[tokio::test]
async fn elements_are_read_without_the_parameter_only_if_it_is_unknown() {
    for (steps, succeeds, expected) in [
        (vec![success(ELEMENTS)], true, &[true][..]),
        (vec![unknown_parameter("field_ttls"), success(ELEMENTS)], true, &[true, false]),
        (vec![bad_query("The cursor does not belong to this collection.")], false, &[true]),
    ] {
        let (url, served) = serve(steps).await;
        let client = Client::new(&url, None).unwrap();
        let page = client.read_elements_with_field_ttls(&Key::new("h").unwrap(), None, 1).await;

        assert_eq!(
            page.as_ref().err().map(|error| error.status()),
            (!succeeds).then_some(Some(400))
        );
        assert_eq!(which_contain(&served.await.unwrap(), "field_ttls=true"), expected);
    }
}

#[tokio::test]
async fn listing_stops_sending_only_the_unknown_parameters() {
    for (unknown, with_ttls, with_names) in [
        (&[][..], &[true, true][..], &[true, true][..]),
        (&["field_ttls"], &[true, false, false], &[true, true, true]),
        (&["redis_names", "field_ttls"], &[true, true, false, false], &[true, false, false, false]),
    ] {
        let rejections = unknown.iter().map(|name| unknown_parameter(name));
        let (url, served) =
            serve(rejections.chain([success(FIRST_PAGE), success(FIRST_PAGE)]).collect()).await;

        let client = Client::new(&url, None).unwrap();
        let mut pages = client.pages(&PageQuery::default()).with_redis_names().with_field_ttls();
        for _ in 0..2 {
            assert!(pages.next_raw().await.unwrap().is_some());
        }

        let requests = served.await.unwrap();
        assert_eq!(which_contain(&requests, "field_ttls=true"), with_ttls);
        assert_eq!(which_contain(&requests, "redis_names=true"), with_names);
    }
}
