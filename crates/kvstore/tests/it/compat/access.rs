//! Tests tokens and signed URLs that an earlier version issued. `stored/access-VERSION/` contains
//! the data directory, the time at which it was written, and requests that use the credentials.

use std::fs;

use kvstore_types::Timestamp;
use tempfile::TempDir;

use super::{
    ROOT_TOKEN, fixture_path,
    frozen_clock_server::FrozenClockServer,
    requests::assert_responses_match,
    stored::{data_sets, open_embedded_store},
    tarball,
};

#[test]
fn old_tokens_and_signed_urls_keep_their_permissions() {
    for set in data_sets("access-") {
        let (set_dir, dir) =
            (fixture_path("stored").join(&set), TempDir::new().expect("a directory"));
        tarball::unpack(&set_dir.join("stopped.tar.zst"), dir.path());
        let time: jiff::Timestamp = fs::read_to_string(set_dir.join("time.txt"))
            .expect("a file")
            .trim()
            .parse()
            .expect("a time");
        let now = Timestamp::from_micros(time.as_microsecond()).plus_seconds(60);
        let server = FrozenClockServer::serve_with_token(Some(ROOT_TOKEN), now, |clock| async {
            open_embedded_store(&dir.path().join("stopped"), clock).expect("a store")
        });
        assert_responses_match(&format!("stored/{set}/requests.ndjson"), &server.url);
        server.stop();
    }
}
