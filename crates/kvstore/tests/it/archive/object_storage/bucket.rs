//! A test fixture that provides a new bucket behind a proxy, a temporary directory for data
//! directories, and commands that use both.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    path::PathBuf,
    process::{Command, Output},
};

use kvstore_testkit::{Moto, StorageProxy};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    docs::prometheus::json,
    support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text},
};

pub(super) struct BucketFixture {
    pub(super) moto: &'static Moto,
    pub(super) name: String,
    pub(super) location: String,
    pub(super) proxy: StorageProxy,
    /// The environment variables for every command. Their endpoint URLs point to the proxy.
    pub(super) variables: BTreeMap<&'static str, OsString>,
    dir: TempDir,
}

impl BucketFixture {
    pub(super) fn new() -> Self {
        let moto = Moto::shared().expect("moto starts");
        let (name, proxy) = (
            moto.new_bucket().expect("a bucket"),
            StorageProxy::start(moto.port()).expect("a proxy"),
        );
        let (location, dir) = (format!("s3://{name}/orders"), TempDir::new().expect("a directory"));
        Self { moto, name, location, variables: proxy.variables(), proxy, dir }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = kvstore(arguments);
        // Use a long drain timeout, because shutdown waits for moto, which all tests share.
        command.current_dir(self.dir.path()).envs(&self.variables).env("KVSTORE_DRAIN_MS", "50000");
        command
    }

    pub(super) fn run(&self, arguments: &[&str]) -> Output {
        run(self.command(arguments), b"")
    }

    pub(super) fn serve_command(&self, data_dir: &str) -> Command {
        self.command(&[
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--data-dir",
            data_dir,
            "--archive",
            &self.location,
            "--archive-every",
            "1s",
        ])
    }

    /// Starts a server and waits until its first snapshot is complete.
    pub(super) fn serve(&self, data_dir: &str) -> ServerProcess {
        let server = ServerProcess::start_command(self.serve_command(data_dir));
        wait_until_archived(&server);
        server
    }

    /// Restores the archive into a new directory.
    pub(super) fn restore(&self) -> (Output, PathBuf) {
        let data_dir = TempDir::new_in(&self.dir).expect("a directory").keep();
        (
            self.run(&["restore", &self.location, "--data-dir", &data_dir.to_string_lossy()]),
            data_dir,
        )
    }

    /// Restores the latest state and returns its keys.
    #[track_caller]
    pub(super) fn restored_keys(&self) -> Vec<String> {
        let (output, data_dir) = self.restore();
        expect_exit(&output, 0);
        keys(&ServerProcess::start(&data_dir, &[]))
    }

    /// Returns the object names that contain `part`.
    pub(super) fn object_names(&self, part: &str) -> Vec<String> {
        self.moto
            .names(&self.name)
            .expect("a listing")
            .into_iter()
            .filter(|name| name.contains(part))
            .collect()
    }

    /// Returns the proxy's address as it appears in error messages.
    pub(super) fn host(&self) -> String {
        format!("127.0.0.1:{}", self.proxy.port())
    }
}

pub(super) fn archive_health_field(server: &ServerProcess, field: &str) -> Value {
    server
        .health("")
        .pointer(&format!("/archive/{field}"))
        .expect("the field exists in the health response")
        .clone()
}

#[track_caller]
pub(super) fn wait_until_archived(server: &ServerProcess) {
    eventually("the archive has caught up", || {
        archive_health_field(server, "restorable_since").is_string()
            && archive_health_field(server, "behind_seconds") == 0
            && archive_health_field(server, "problem").is_null()
    });
}

#[track_caller]
pub(super) fn wait_for_problem(server: &ServerProcess, part: &str) {
    eventually(part, || {
        archive_health_field(server, "problem")
            .as_str()
            .is_some_and(|problem| problem.contains(part))
    });
}

pub(super) fn put(server: &ServerProcess, key: &str) {
    expect_exit(&server.client(&["put", key, "value"], b""), 0);
}

pub(super) fn keys(server: &ServerProcess) -> Vec<String> {
    let page = json(
        server
            .http_get("/kv-store/v1/kv/?keys_only=true")
            .split_once("\r\n\r\n")
            .expect("a body")
            .1,
    );
    let entries = page.get("results").and_then(Value::as_array).expect("a page");
    entries.iter().filter_map(|entry| Some(entry.get("key")?.as_str()?.to_owned())).collect()
}

/// Asserts that a command exited with `code` and that its stdout or stderr contains `part`.
#[track_caller]
pub(super) fn expect_output(output: &Output, code: i32, part: &str) {
    let printed = expect_exit(output, code) + &text(&output.stderr);
    assert!(printed.contains(part), "{part:?} is not in {printed:?}");
}
