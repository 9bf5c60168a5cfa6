//! End-to-end tests of continuous archiving to a local directory. Tests that need failing object
//! storage or a simulated clock are in `crates/archive`.

mod bad_input;
mod cluster;
mod divergence;
mod lost_machine;
mod object_storage;
mod operator;
mod recovery;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Output,
};

use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

/// A drain timeout that is long enough for the final upload on a busy machine.
const DRAIN_MS: &str = "50000";

/// A temporary directory that contains an archive location and any number of data directories.
pub(crate) struct ArchiveFixture(TempDir);

impl ArchiveFixture {
    pub(crate) fn new() -> Self {
        let fixture = Self(TempDir::new().expect("a directory"));
        fs::create_dir(fixture.location()).expect("a directory");
        fixture
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("UTF-8").to_owned()
    }

    pub(crate) fn location(&self) -> String {
        self.path("place")
    }

    /// Starts a server that writes to the archive, and waits until the archive has caught up.
    pub(crate) fn serve(&self, data: &str) -> ServerProcess {
        let server = ServerProcess::start(
            Path::new(&self.path(data)),
            &["--archive", &self.location(), "--archive-every", "1", "--drain-ms", DRAIN_MS],
        );
        wait_until_archived(&server);
        server
    }

    pub(crate) fn restore(&self, data: &str, arguments: &[&str]) -> Output {
        run(
            kvstore(
                &[&["restore", &self.location(), "--data-dir", &self.path(data)], arguments]
                    .concat(),
            ),
            b"",
        )
    }

    fn check(&self, code: i32) -> String {
        expect_exit(&run(kvstore(&["check", &self.location()]), b""), code)
    }

    /// Restores the archive and returns an export of the restored store, including metadata.
    fn restore_and_export(&self, arguments: &[&str]) -> String {
        expect_exit(&self.restore("restored", arguments), 0);
        expect_exit(&run(kvstore(&["check", &self.path("restored")]), b""), 0);
        let exported =
            export_entries(&ServerProcess::start(Path::new(&self.path("restored")), &[]));
        fs::remove_dir_all(self.path("restored")).expect("removable");
        exported
    }

    /// Runs a restore that must fail without leaving a directory behind, and returns its stderr.
    #[track_caller]
    fn restore_error(&self, arguments: &[&str], code: i32) -> String {
        let output = self.restore("refused", arguments);
        expect_exit(&output, code);
        assert!(!Path::new(&self.path("refused")).exists(), "{arguments:?} left a directory");
        text(&output.stderr)
    }

    /// Returns the archive objects in all directories named `dir_name`, sorted by file name.
    pub(crate) fn objects(&self, dir_name: &str) -> Vec<PathBuf> {
        let children = |dir: PathBuf| {
            fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("an entry").path())
        };
        let location = PathBuf::from(self.location());
        let mut objects: Vec<_> = children(location.clone())
            .chain([location])
            .flat_map(|parent| children(parent.join(dir_name)))
            .collect();
        objects.sort_by_key(|path| path.file_name().map(ToOwned::to_owned));
        objects
    }

    fn copy(&self, from: &str, to: &str) {
        assert!(
            std::process::Command::new("cp")
                .args(["-a", &self.path(from), &self.path(to)])
                .status()
                .expect("cp")
                .success()
        );
    }
}

/// Returns the `archive` field of the health response.
fn archive_health(server: &ServerProcess) -> Value {
    server.health("/archive")
}

#[track_caller]
pub(crate) fn wait_until_archived(server: &ServerProcess) {
    eventually("the archive has caught up", || {
        archive_health(server).get("behind_seconds").is_some_and(|behind| behind == 0)
    });
}

/// Waits until the archive problem in the health response contains `part`, and returns the full
/// text of the problem.
#[track_caller]
fn wait_for_problem(server: &ServerProcess, part: &str) -> String {
    let mut problem = String::new();
    eventually(part, || {
        problem = archive_health(server)
            .get("problem")
            .and_then(Value::as_str)
            .unwrap_or_default()
            .to_owned();
        problem.contains(part)
    });
    problem
}

/// Runs the first `kvstore` command in `message` whose arguments begin with `start`. The `NEW_DIR`
/// placeholder is replaced with `new_dir`.
fn run_suggested(message: &str, start: &str, new_dir: &str, extra_arguments: &[&str]) -> Output {
    let command = message
        .split('`')
        .find_map(|part| part.strip_prefix("kvstore ").filter(|rest| rest.starts_with(start)))
        .expect("a command");
    let command = command.replace("NEW_DIR", new_dir);
    run(kvstore(&[&command.split(' ').collect::<Vec<_>>(), extra_arguments].concat()), b"")
}

fn export_entries(server: &ServerProcess) -> String {
    expect_exit(&server.client(&["export", "-", "--with-metadata"], b""), 0)
}

/// Stores a value and returns the revision and timestamp of the write.
fn put(server: &ServerProcess, key: &str, value: &str) -> (String, String) {
    let entry: Value = serde_json::from_str(&expect_exit(
        &server.client(&["put", key, value, "-o", "json"], b""),
        0,
    ))
    .expect("an entry");
    let field =
        |name| entry.get(name).expect("the field exists").to_string().trim_matches('"').to_owned();
    (field("revision"), field("updated_at"))
}

/// Returns the IDs of the histories that `message` lists as restorable, newest first.
fn histories(message: &str) -> Vec<&str> {
    message
        .split_once("Restorable: ")
        .expect("a list")
        .1
        .split("history ")
        .filter_map(|rest| rest.get(..16))
        .collect()
}

#[track_caller]
fn assert_contains_all(message: &str, parts: &[&str]) {
    assert!(
        parts.iter().all(|part| message.contains(part)),
        "expected all of {parts:?} in: {message}"
    );
}
