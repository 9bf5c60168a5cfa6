//! Tests long Redis names and the empty name as earlier versions stored them. Each set
//! `stored/names-N/` has the data directory of a killed node.

use tempfile::TempDir;

use super::{collections::REDIS, fixture_path, stored::data_sets, tarball};
use crate::support::{resp_client::RespClient, running::ServerProcess};

pub(super) fn write_names(server: &ServerProcess) {
    RespClient::connect(server).query(&format!("SELECT 2; MSET {} long  empty", "é".repeat(300)));
}

#[test]
fn stored_names_are_listed() {
    for set in data_sets("names-") {
        let dir = TempDir::new().expect("a directory");
        tarball::unpack(&fixture_path("stored").join(set).join("killed.tar.zst"), dir.path());
        let server = ServerProcess::start(&dir.path().join("killed"), &REDIS);
        let name = "é".repeat(300);
        assert_eq!(
            RespClient::connect(&server).query(&format!("SELECT 2; KEYS *; MGET  {name}")),
            format!("+OK; [{name} ]; [empty long]")
        );
    }
}
