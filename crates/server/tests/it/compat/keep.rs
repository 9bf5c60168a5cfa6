//! Makes the kept set of a new format, by the version that writes it.

use std::{fs, path::Path};

use kvstore_embedded::DATA_FORMAT;
use kvstore_testkit::Postgres;
use rustix::process::Signal;
use tempfile::TempDir;

use super::{
    archive,
    entries::{exported, to_lines},
    kept,
    requests::{ask_all, repeats},
};
use crate::running::{Server, eventually, expect_exit, kvstore};

/// Writes data of every kind, and waits until what was to expire has done so.
fn seed(server: &Server) {
    ask_all("stored/seed.ndjson", &server.url);
    eventually("an entry expires", || server.http_get("/kv-store/v1/kv/ttl%2Fshort/").contains(" 404 "));
}

fn save_entries(server: &Server, path: &Path) {
    fs::write(path, to_lines(&exported(&server.url))).expect("a file");
}

/// The folder of a new set, with the requests that will be repeated.
fn new_set(name: &str) -> std::path::PathBuf {
    let set = kept("stored").join(name);
    fs::create_dir(&set).expect("a set is made once and never changed");
    fs::write(set.join("repeats.ndjson"), repeats("stored/seed.ndjson")).expect("a file");
    set
}

#[test]
#[ignore = "makes files in the tree"]
fn keep_a_data_directory_and_a_backup() {
    let set = new_set(&format!("format-{DATA_FORMAT}"));
    let dir = TempDir::new().expect("a directory");
    for name in ["stopped", "killed"] {
        let data = dir.path().join(name);
        let mut server = Server::start(&data, &[]);
        seed(&server);
        save_entries(&server, &set.join(format!("{name}.ndjson")));
        if name == "stopped" {
            let copy = dir.path().join("backup");
            expect_exit(&server.client(&["backup", copy.to_str().expect("UTF-8")], b""), 0);
            server.stop();
            archive::pack(&copy, &set.join("backup.tar.zst"));
        } else {
            server.signal(Signal::KILL);
            server.wait();
        }
        // RocksDB's own messages.
        for file in fs::read_dir(data.join("db-000001")).expect("a database").map(|entry| entry.expect("an entry").path()) {
            if file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("LOG")) {
                fs::remove_file(file).expect("removable");
            }
        }
        archive::pack(&data, &set.join(format!("{name}.tar.zst")));
    }
}

#[test]
#[ignore = "makes files in the tree"]
fn keep_a_database() {
    let postgres = Postgres::shared().expect("a cluster");
    let url = postgres.database().expect("a database");
    let mut command = kvstore(&["serve", "--storage", "postgres", "--listen", "127.0.0.1:0", "--database-url"]);
    command.arg(&url);
    let server = Server::start_command(command);
    let schema =
        postgres.sql(url.rsplit('/').next().expect("a name"), "SELECT max(version) FROM refinery_schema_history").expect("a schema");
    let set = new_set(&format!("postgres-{schema}"));
    seed(&server);
    save_entries(&server, &set.join("entries.ndjson"));
    server.stop();
    let dumped = postgres.tool("pg_dump").expect("PostgreSQL is installed").arg(&url).output().expect("a dump");
    assert!(dumped.status.success(), "{}", String::from_utf8_lossy(&dumped.stderr));
    archive::write(&set.join("dump.sql.zst"), &dumped.stdout);
}
