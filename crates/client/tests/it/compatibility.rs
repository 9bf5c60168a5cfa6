//! What programs call that were written for an earlier version.

use std::time::Duration;

use kvstore_client::{Client, PageEntry};

#[test]
fn api_of_earlier_versions_still_exists() {
    let client = Client::with_timeout("http://127.0.0.1:8000", None, Duration::from_secs(1))
        .expect("a client, which connects to nothing yet");
    assert_eq!(client.url(), "http://127.0.0.1:8000");
    let _: fn(&PageEntry<'static>) -> &'static str = PageEntry::json;
}
