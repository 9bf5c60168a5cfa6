//! Tests the libraries of Redis functions as earlier versions stored them. Each set
//! `stored/libraries-N/` has the data directory of a killed node.

use tempfile::TempDir;

use super::{collections::REDIS, fixture_path, stored::data_sets, tarball};
use crate::support::{libraries::load, resp_client::RespClient, running::ServerProcess};

/// This code must never change, because the stored data sets contain it.
const CODE: &str = "#!lua name=stored\nredis.register_function('plain', function() return 1 end)\n\
    redis.register_function{function_name='Named', description='text', flags={'no-writes'}, \
    callback=function() return 2 end}";

pub(super) fn write_libraries(server: &ServerProcess) {
    assert_eq!(load(&mut RespClient::connect(server), CODE), "stored");
}

#[test]
fn stored_libraries_are_listed_and_called() {
    for set in data_sets("libraries-") {
        let dir = TempDir::new().expect("a directory");
        tarball::unpack(&fixture_path("stored").join(set).join("killed.tar.zst"), dir.path());
        let server = ServerProcess::start(&dir.path().join("killed"), &REDIS);
        let mut wire = RespClient::connect(&server);

        assert_eq!(wire.query("FCALL plain 0; FCALL_RO named 0"), ":1; :2");
        assert_eq!(
            wire.query("FUNCTION LIST"),
            "[[library_name stored engine LUA functions [[name plain description nil flags []] \
             [name Named description text flags [+no-writes]]]]]"
        );
    }
}
