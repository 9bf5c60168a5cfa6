//! Follows `docs/guides/testing.md` with pytest and with Node.js's test runner. A block after the
//! comment `<!-- file: NAME -->` is saved under that name in a temporary project.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use super::blocks::{FencedCodeBlock, blocks, documented_commands};
use crate::{
    clients::libraries::{client_path, python_environment},
    support::running::{BINARY, ServerProcess, eventually, expect_exit, run, text},
};

const PYTEST: &str = "pytest";
const NODE_TEST: &str = "node --import ./kvstore-setup.mjs --test";

/// A test that uses the Redis port, and one that fails with the contents of `TMPDIR`.
const MORE_PYTHON_TESTS: &str = r#"
import os
import pytest
import redis

@pytest.mark.parametrize("attempt", range(3))
def test_redis_databases_start_empty(attempt):
    assert redis.from_url(os.environ["REDIS_URL"] + "/3").rpush("list", "a") == 1

def test_failure():
    pytest.fail(f"failed with {sorted(os.listdir(os.environ['TMPDIR']))}")
"#;

/// A test that uses the Redis port, and one that fails with the contents of `TMPDIR`.
const MORE_NODE_TESTS: &str = r#"
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { describe, test } from "node:test";

describe("Redis databases start empty", () => {
  const push = ["-u", `${process.env.REDIS_URL}/3`, "RPUSH", "list", "a"];
  for (const attempt of ["first", "second"]) {
    test(attempt, () => assert.equal(String(execFileSync("redis-cli", push)), "1\n"));
  }
});

test("failure", () => assert.fail(`failed with ${readdirSync(process.env.TMPDIR)}`));
"#;

fn guide() -> Vec<FencedCodeBlock> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/testing.md");
    blocks(&fs::read_to_string(path).expect("the guide exists"))
}

/// A reader's project with the guide's files. The reader's variables point at a server with data,
/// which the tests must leave alone.
struct Project {
    dir: TempDir,
    own_server: ServerProcess,
}

impl Project {
    fn new() -> Self {
        let dir = TempDir::new().expect("a directory");
        let own_server = ServerProcess::start(&dir.path().join("own-data"), &[]);
        expect_exit(&own_server.client(&["put", "visits:home", "7"], b""), 0);

        let project = Self { dir, own_server };
        for folder in ["bin", "tmp", "node_modules/@kvstore"] {
            fs::create_dir_all(project.path(folder)).expect("a directory");
        }
        symlink(client_path("js"), project.path("node_modules/@kvstore/client")).expect("a link");
        project.install_server("--time-limits long");

        for block in guide() {
            if let Some(name) = &block.file_name {
                project.write(name, &block.body);
            }
        }
        project
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, contents: &str) {
        fs::write(self.path(name), contents).expect("the file is written");
    }

    /// Puts a `kvstore` on the `PATH` that adds these flags to its arguments.
    fn install_server(&self, flags: &str) {
        self.write("bin/kvstore", &format!("#!/bin/sh\nexec '{BINARY}' \"$@\" {flags}\n"));
        fs::set_permissions(self.path("bin/kvstore"), fs::Permissions::from_mode(0o755))
            .expect("the script is executable");
    }

    /// Runs a command, checks its exit code and that it leaves no trace, and returns its output.
    #[track_caller]
    #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
    fn run(&self, command: &str, exit_code: i32) -> String {
        let inherited = std::env::var("PATH").expect("a PATH");
        let own_programs = [self.path("bin"), python_environment().join("bin")];
        let search_path = own_programs.into_iter().chain(std::env::split_paths(&inherited));

        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("exec 2>&1; {command}")]).current_dir(self.dir.path());
        shell
            .env_clear()
            .env("PATH", std::env::join_paths(search_path).expect("names without colons"))
            .env("TMPDIR", self.path("tmp"))
            .env("PYTHONPATH", client_path("python"))
            .env("PYTHONDONTWRITEBYTECODE", "1");

        // The server cannot start with this settings file, nor a client with this retry count.
        shell
            .env("KVSTORE_URL", &self.own_server.url)
            .env("KVSTORE_CONFIG", self.path("missing.toml"))
            .env("KVSTORE_RETRIES", "many");

        let output = expect_exit(&run(shell, b""), exit_code);
        self.assert_no_trace();
        output
    }

    #[track_caller]
    fn assert_no_trace(&self) {
        let data_prefix = self.path("tmp/kvstore-").display().to_string();
        eventually("the temporary servers have exited", || !is_in_a_command_line(&data_prefix));

        let is_data = |path: &PathBuf| path.display().to_string().starts_with(&data_prefix);
        eventually("their data is removed", || !paths_in(&self.path("tmp")).iter().any(is_data));

        let own_value = expect_exit(&self.own_server.client(&["get", "visits:home"], b""), 0);
        assert_eq!(own_value.trim_end(), "7");
    }
}

fn paths_in(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).expect("the directory exists");
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Returns whether any running process has this text in its arguments.
fn is_in_a_command_line(part: &str) -> bool {
    let processes = paths_in(Path::new("/proc"));
    let mut command_lines = processes.iter().filter_map(|dir| fs::read(dir.join("cmdline")).ok());
    command_lines.any(|command_line| text(&command_line).contains(part))
}

#[track_caller]
fn assert_contains(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part:?} is missing from:\n{output}");
    }
}

/// Returns the command for Node.js with a report format that is meant for programs.
fn node_test_with_tap() -> String {
    format!("{NODE_TEST} --test-reporter=tap")
}

#[test]
fn guide_has_no_commands_that_these_tests_omit() {
    let guide = guide();
    let documented = documented_commands(&guide);
    let commands: Vec<_> = documented.iter().map(|example| example.command.trim_end()).collect();
    assert_eq!(commands, [PYTEST, NODE_TEST]);

    let skipped = guide.iter().filter(|block| block.skip_reason.is_some());
    assert_eq!(skipped.count(), 1, "only the installation is skipped");
}

#[test]
fn pytest_examples_pass_and_a_failure_leaves_nothing_behind() {
    let project = Project::new();
    assert_contains(&project.run(PYTEST, 0), &["= 2 passed in"]);

    project.write("test_more.py", MORE_PYTHON_TESTS);
    for command in [PYTEST, "pytest -n 2"] {
        let output = project.run(command, 1);
        assert_contains(&output, &["= 1 failed, 5 passed in", "failed with ['kvstore-"]);
    }
}

#[test]
fn node_examples_pass_and_a_failure_leaves_nothing_behind() {
    let project = Project::new();
    assert_contains(&project.run(&node_test_with_tap(), 0), &["\n# pass 2\n"]);

    project.write("more.test.mjs", MORE_NODE_TESTS);
    project.write("broken.test.mjs", "throw new Error('this file does not load');");
    let output = project.run(&format!("{} --test-concurrency=3", node_test_with_tap()), 1);
    assert_contains(&output, &["\n# pass 4\n", "\n# fail 2\n", "failed with kvstore-"]);
}

#[test]
fn server_that_cannot_start_is_reported_with_its_own_message() {
    let project = Project::new();
    project.install_server("--memory-mb 1");

    let message = ["kvstore did not start", "error: memory_mb is 1"];
    assert_contains(&project.run(PYTEST, 4), &message);
    assert_contains(&project.run(NODE_TEST, 1), &message);
}

#[test]
fn missing_server_is_reported() {
    let project = Project::new();
    fs::remove_file(project.path("bin/kvstore")).expect("the script is removed");

    // Hide a kvstore that is installed on this machine.
    project.run("ln -s $(type -P pytest node sh mktemp rm) bin", 0);
    let run_without_server = |command, code| project.run(&format!("PATH=$PWD/bin {command}"), code);

    assert_contains(&run_without_server(PYTEST, 4), &["kvstore is not on the PATH"]);
    assert_contains(&run_without_server(NODE_TEST, 1), &["kvstore did not start", "not found"]);
}
