//! Checks that APIs used by programs written for earlier versions still exist.

use std::time::Duration;

use kvstore_client::{Client, PageEntry};

#[test]
fn api_of_earlier_versions_still_exists() {
    let client = Client::with_timeout("http://127.0.0.1:8000", None, Duration::from_secs(1))
        .expect("creating a client should not connect");
    assert_eq!(client.url(), "http://127.0.0.1:8000");
    let _: fn(&PageEntry<'static>) -> &'static str = PageEntry::json;
}
