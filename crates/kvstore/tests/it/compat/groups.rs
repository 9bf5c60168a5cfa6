//! Tests consumer groups that earlier versions stored. Each set `stored/groups-N/` has the data
//! directory of a killed node. Groups are ordinary parts, so all stores encode them alike.

use tempfile::TempDir;

use super::{collections::REDIS, fixture_path, stored::data_sets, tarball};
use crate::support::{resp_client::RespClient, running::ServerProcess};

pub(super) fn write_groups(server: &ServerProcess) {
    let mut client = RespClient::connect(server);
    client.query("XGROUP CREATE s g 0 MKSTREAM");
    for id in 1..=600 {
        client.query(&format!("XADD s {id} f v"));
    }
    client.query("XREADGROUP GROUP g ann COUNT 599 STREAMS s >; XCLAIM s g bob 0 7; XDEL s 1");
}

#[test]
fn stored_groups_are_intact() {
    for set in data_sets("groups-") {
        let dir = TempDir::new().expect("a directory");
        tarball::unpack(&fixture_path("stored").join(set).join("killed.tar.zst"), dir.path());
        let server = ServerProcess::start(&dir.path().join("killed"), &REDIS);
        let mut client = RespClient::connect(&server);
        for (command, reply) in [
            ("XPENDING s g", "[:599 1-0 599-0 [[ann 598] [bob 1]]]"),
            ("XREADGROUP GROUP g bob STREAMS s >", "[[s [[600-0 [f v]]]]]"),
            ("XGROUP DELCONSUMER s g ann; XACK s g 7", ":598; :1"),
            (
                "XINFO GROUPS s",
                "[[name g consumers :1 pending :1 last-delivered-id 600-0 entries-read :600 lag :0]]",
            ),
        ] {
            assert_eq!(client.query(command), reply);
        }
    }
}
