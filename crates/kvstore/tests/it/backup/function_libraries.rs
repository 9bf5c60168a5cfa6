//! Tests that restores keep the libraries of Redis functions, and that an undo copies them on request.

use serde_json::json;

use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    monitoring::keys_and_clients::{cli, fields},
    support::{
        libraries::{examples_on, library, load, load_examples},
        resp_client::{LISTEN, RespClient, start},
        running::{ServerProcess, expect_exit, kvstore, run},
    },
};

#[test]
fn store_restored_from_a_backup_or_an_archive_has_its_libraries() {
    let fixture = ArchiveFixture::new();
    let location = fixture.location();
    let arguments = [&LISTEN[..], &["--archive", &location]].concat();
    let server = ServerProcess::start(fixture.path("data").as_ref(), &arguments);
    load_examples(&mut RespClient::connect(&server));
    let expected = examples_on(&server);
    cli(&server, &format!("backup {}", fixture.path("backup")), 0);
    wait_until_archived(&server);
    server.stop();

    for (source, name) in [(fixture.path("backup"), "first"), (location, "second")] {
        let data_dir = fixture.path(name);
        expect_exit(&run(kvstore(&["restore", &source, "--data-dir", &data_dir]), b""), 0);
        assert_eq!(examples_on(&ServerProcess::start(data_dir.as_ref(), &LISTEN)), expected);
    }
}

#[test]
fn undo_copies_libraries_only_on_request() {
    let (server, dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    let backup = |name: &str| {
        let path = dir.path().join(name).display().to_string();
        cli(&server, &format!("backup {path}"), 0);
        format!("undo {path}")
    };

    assert_eq!(wire.query("SET k v"), "+OK");
    assert!(cli(&server, &format!("{} --functions", backup("early")), 1).contains("no function"));
    load_examples(&mut wire);
    let expected = examples_on(&server);
    let undo = backup("late");

    wire.query("FLUSHALL; FUNCTION FLUSH");
    load(&mut wire, &library("first", "return 'new'"));
    for (options, report, state) in [
        (
            "--functions --dry-run",
            json!([0, ["second"], ["first"]]),
            "new; -ERR Function not found",
        ),
        ("--prefix k", json!([1, null, null]), "new; -ERR Function not found"),
        ("--functions", json!([0, ["second"], ["first"]]), "new; :2"),
        ("--functions --overwrite -p k", json!([1, ["first", "second"], []]), ":1; :2"),
    ] {
        let pointers = "/copied /libraries/copied /libraries/kept";
        assert_eq!(fields(&server, &format!("{undo} {options}"), pointers), report, "{options}");
        assert_eq!(wire.query("FCALL first 0; FCALL second 0"), state, "{options}");
    }
    assert_eq!(examples_on(&server), expected);

    // Another library now has the function `first`.
    wire.query("FUNCTION FLUSH");
    load(&mut wire, &library("first", "return 1").replace("name=first", "name=other"));
    let printed = cli(&server, &format!("{undo} --functions"), 2);
    assert!(printed.contains("copied 1 function library\n"), "{printed}");
    assert!(printed.contains("Function first already exists"), "{printed}");
}
