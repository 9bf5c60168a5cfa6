//! Tokens and signed links that an earlier version gave out. `stored/access-VERSION/` has the data directory, its time, and requests with them.

use std::fs;

use kvstore_types::Timestamp;
use tempfile::TempDir;

use super::{
    FIRST_TOKEN, archive,
    at_that_time::AtThatTime,
    kept,
    requests::are_answered_as,
    stored::{embedded, sets},
};

#[test]
fn tokens_and_links_of_earlier_versions_keep_their_rights() {
    for set in sets("access-") {
        let (folder, dir) = (kept("stored").join(&set), TempDir::new().expect("a directory"));
        archive::unpack(&folder.join("stopped.tar.zst"), dir.path());
        let time: jiff::Timestamp = fs::read_to_string(folder.join("time.txt"))
            .expect("a file")
            .trim()
            .parse()
            .expect("a time");
        let now = Timestamp::from_micros(time.as_microsecond()).plus_seconds(60);
        let server = AtThatTime::serve_with(Some(FIRST_TOKEN), now, |clock| async {
            embedded(&dir.path().join("stopped"), clock).expect("a store")
        });
        are_answered_as(&format!("stored/{set}/requests.ndjson"), &server.url);
        server.stop();
    }
}
