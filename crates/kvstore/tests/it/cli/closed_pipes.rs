//! Tests that a command's exit code does not depend on whether its output has a reader.

use std::process::Stdio;

use crate::support::{
    resp_client::start,
    running::{expect_exit, kvstore},
};

fn pipe_without_a_reader() -> Stdio {
    let (_, writer) = std::io::pipe().expect("a pipe");
    writer.into()
}

#[test]
fn closed_pipe_changes_no_exit_code() {
    let (server, dir) = start(&[]);
    expect_exit(&server.client(&["put", "a", "1"], b""), 0);
    let file = |name: &str, contents: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, contents).expect("a file");
        path.to_str().expect("UTF-8").to_owned()
    };
    let valid = file("valid.csv", "key,value\nb,2\n");
    let invalid = file("invalid.csv", "key,value\nb,2\n,3\n");
    let exported = file("export.csv", "");
    let library = "#!lua name=library\nredis.register_function('f', function() return 1 end)";
    expect_exit(&server.client(&["redis", "FUNCTION", "LOAD", library], b""), 0);

    let backup = dir.path().join("backup");
    let backup = backup.to_str().expect("UTF-8");
    expect_exit(&server.client(&["backup", backup], b""), 0);
    let files = walk(backup.as_ref());
    let table = files.iter().find(|path| path.extension().is_some_and(|end| end == "sst"));
    std::fs::write(table.expect("a data file"), "damaged").expect("a file");

    for (arguments, code) in [
        (&["import", &valid][..], 0),
        (&["import", &invalid], 2),
        (&["import", &invalid, "--dry-run"], 2),
        (&["import", &invalid, "--dry-run", "-o", "json"], 2),
        (&["export", &exported, "--force", "--format=csv"], 2),
        (&["export", &exported, "--force", "--prefix=a"], 0),
        (&["export"], 0),
        (&["get", "a"], 0),
        (&["get", "a", "missing"], 1),
        (&["list"], 0),
        (&["watch"], 0),
        (&["check", backup], 4),
        (&["doctor", "--data-dir", &valid], 1),
        (&["version"], 0),
    ] {
        let mut command = kvstore(arguments);
        command.env("KVSTORE_URL", &server.url).stdin(Stdio::null());
        if arguments != ["watch"] {
            let output = command.output().expect("the command runs");
            assert_eq!(output.status.code(), Some(code), "{arguments:?}: {output:?}");
        }

        command.stdout(pipe_without_a_reader()).stderr(pipe_without_a_reader());
        assert_eq!(command.status().expect("the command runs").code(), Some(code), "{arguments:?}");
    }
}

/// Returns the files below a directory.
fn walk(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let paths =
        std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("a file").path());
    paths.flat_map(|path| if path.is_dir() { walk(&path) } else { vec![path] }).collect()
}
