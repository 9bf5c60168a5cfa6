//! Runs the examples in the documentation and compares their output with the documented output.
//! The blocks of each document run in order against a dedicated server.
//!
//! A `sh`, `python` or `javascript` block must succeed. If a `json` or `text` block follows it
//! directly, that block contains the expected output. In a `console` block, each line that starts
//! with `$ ` is a command, and the lines below it are its expected output. The address
//! `127.0.0.1:8000` is replaced with the address of the test server.
//!
//! The command `make run` replaces that server with one that has the options from the Makefile, and
//! that uses a free port instead of the Redis port 6380.
//!
//! To skip a block, put the comment `<!-- not run: reason -->` directly before it. Each test limits
//! the number of skipped blocks.
//!
//! If a document contains the comment `<!-- test: second server -->`, the test starts a second,
//! empty server and replaces `127.0.0.1:8001` in the commands with its address.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use kvstore_testkit::free_port;
use tempfile::TempDir;

use super::blocks::{DocumentedCommand, blocks, documented_commands};
use crate::{
    clients::libraries,
    support::running::{ServerProcess, expect_exit, free_address, kvstore, run, text},
};

/// The allowed languages of code blocks. A block with any other language fails the test, because it
/// could contain commands that are never run.
const BLOCK_LANGUAGES: &[&str] = &["sh", "python", "javascript", "console", "json", "text", "toml"];
const DOCUMENTED_ADDRESS: &str = "127.0.0.1:8000";
const DOCUMENTED_REDIS_PORT: &str = " 6380";
const SECOND_SERVER_MARKER: &str = "<!-- test: second server -->";
const SECOND_URL: &str = "http://127.0.0.1:8001";
/// A number that is followed by one of these units is not compared, because it is a measurement
/// that varies between runs.
const UNITS: &[&str] = &["B", "KiB", "MiB", "GiB", "bytes", "files", "records", "s", "ms"];
/// Size units, which are not compared because the same output can use different units in different
/// runs.
const SIZES: &[&str] = &["B", "KiB", "MiB", "GiB", "bytes"];
/// The marker of an error response. It is needed because curl exits with 0 even for an HTTP error.
const PROBLEM_MARKER: &str = "\"type\":\"urn:kvstore:problem:";
/// The time limit for one block. After it, `timeout` kills the block and its child processes.
const BLOCK_TIMEOUT_SECONDS: &str = "180";

/// The environment in which a document's commands run. It consists of a temporary directory with
/// the binary under `target/release`, and a server whose data is in that directory. It inherits no
/// settings from this machine except the `PATH`.
struct DocSandbox {
    dir: TempDir,
    server: ServerProcess,
    redis_port: String,
}

/// The file that preserves the `PATH` from one command to the next, as a terminal session would.
const SAVED_PATH_FILE: &str = ".search-path";

impl DocSandbox {
    /// If `on_path` is true, `kvstore` is on the `PATH` from the start. Otherwise the document must
    /// add it.
    #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
    fn new(on_path: bool) -> Self {
        let dir = TempDir::new().expect("a directory");
        let release = Path::new(env!("CARGO_BIN_EXE_kvstore")).parent().expect("a directory");
        std::fs::create_dir(dir.path().join("target")).expect("a directory");
        std::os::unix::fs::symlink(release, dir.path().join("target/release")).expect("a link");
        let mut path = std::env::var_os("PATH").unwrap_or_default();
        if on_path {
            let dirs = std::iter::once(release.to_owned()).chain(std::env::split_paths(&path));
            path = std::env::join_paths(dirs).expect("directory names without colons");
        }
        std::fs::write(dir.path().join(SAVED_PATH_FILE), path.into_encoded_bytes())
            .expect("the PATH is saved");
        let server = ServerProcess::start(&dir.path().join("kvstore-data"), &[]);
        let redis_port = format!(" {}", free_port().expect("a port"));
        Self { dir, server, redis_port }
    }

    /// Stops the server, and starts the one that this `make run` command would start.
    fn restart(self, command: &str) -> Self {
        let command = command.replace(DOCUMENTED_REDIS_PORT, &self.redis_port);
        let mut make = Command::new("bash");
        make.args(["-c", &command]).env("MAKEFLAGS", "--dry-run").current_dir(repository());
        let recipe = expect_exit(&run(make, b""), 0);
        let options = recipe.lines().find_map(|line| Some(line.split_once("/kvstore serve")?.1));
        let mut serve = kvstore(&["serve", "--listen", &free_address()]);
        serve.args(options.expect("a server").split_whitespace()).current_dir(self.dir.path());
        self.server.stop();
        Self { server: ServerProcess::start_command(serve), ..self }
    }

    /// Makes the JavaScript and Python clients available as if they were installed.
    fn install_clients(&self) {
        let scope = self.dir.path().join("node_modules/@kvstore");
        std::fs::create_dir_all(&scope).expect("a directory");
        std::os::unix::fs::symlink(libraries::client_path("js"), scope.join("client"))
            .expect("a link");
        let path_file = self.dir.path().join(SAVED_PATH_FILE);
        let path = std::fs::read_to_string(&path_file).expect("the saved PATH");
        std::fs::write(
            path_file,
            format!("{}:{path}", libraries::python_environment().join("bin").display()),
        )
        .expect("the PATH is saved");
    }

    fn address(&self) -> &str {
        self.server.url.trim_start_matches("http://")
    }

    /// Runs a documented command. Returns a description of the failure, or `None` if it behaves as
    /// documented.
    fn check_command(&self, documented: &DocumentedCommand) -> Option<String> {
        let line = documented.command.replace(DOCUMENTED_ADDRESS, self.address());
        let line = line.replace(DOCUMENTED_REDIS_PORT, &self.redis_port);
        let line = if documented.includes_stderr { format!("{{ {line}\n}} 2>&1") } else { line };
        let path_file = self.dir.path().join(SAVED_PATH_FILE);
        let line = format!("{line}\nprintf %s \"$PATH\" >'{}'", path_file.display());
        let mut shell = Command::new("timeout");
        shell
            .args([BLOCK_TIMEOUT_SECONDS, "bash", "-eo", "pipefail", "-c", &line])
            .current_dir(self.dir.path());
        let path = std::fs::read_to_string(&path_file).expect("the saved PATH");
        shell
            .env_clear()
            .env("PATH", path)
            .env("HOME", self.dir.path())
            .env("KVSTORE_URL", &self.server.url);
        shell
            .env("PYTHONPATH", libraries::client_path("python"))
            .env("PYTHONDONTWRITEBYTECODE", "1");
        let output = run(shell, b"");
        let printed = text(&output.stdout).replace(self.address(), DOCUMENTED_ADDRESS);
        let shows_error =
            documented.includes_stderr && printed.lines().any(|line| line.starts_with("error: "));
        if !output.status.success() && !shows_error {
            return Some(format!(
                "the command failed with {} and printed: {printed}{}",
                output.status,
                text(&output.stderr)
            ));
        }
        match &documented.expected_output {
            Some(expected_output) if normalized(expected_output) != normalized(&printed) => Some(
                format!("the document shows\n{expected_output}but the command printed\n{printed}"),
            ),
            None if printed.contains(PROBLEM_MARKER) => {
                Some(format!("the request was rejected: {printed}"))
            }
            _ => None,
        }
    }
}

/// Replaces the parts of the output that vary between runs: timestamps, revisions that are derived
/// from the time, request IDs, store IDs, sizes, durations and ports.
pub(crate) fn normalized(printed: &str) -> String {
    let mut normalized = String::new();
    let mut rest = printed.trim_end();
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | ':' | '-' | '_');
        let end = rest.find(|c| is_word(c) != is_word(first)).unwrap_or(rest.len());
        let (token, after) = rest.split_at(end);
        normalized.push_str(if is_word(first) {
            placeholder_for(token, &normalized, after)
        } else {
            token
        });
        rest = after;
    }
    normalized.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

/// Returns the placeholder for a token that varies between runs, or the token itself if it does not
/// vary.
fn placeholder_for<'a>(token: &'a str, before: &str, after: &str) -> &'a str {
    let shape: String = token.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }).collect();
    let hex = token.split('-').next().unwrap_or_default();
    let unit: String =
        after.trim_start_matches(' ').chars().take_while(char::is_ascii_alphabetic).collect();
    let is_number = token.parse::<f64>().is_ok();
    if shape.starts_with("0000-00-00T00:00:00") {
        "<time>"
    } else if shape == ":0000000000000000" {
        "<revision>"
    } else if hex.len() >= 16 && hex.chars().all(|c| c.is_ascii_hexdigit()) {
        "<id>"
    } else if is_number
        && (UNITS.contains(&unit.as_str())
            || before.ends_with("_ms\":")
            || before.ends_with("_ms\": "))
    {
        "<measured>"
    } else if SIZES.contains(&token) && before.ends_with("<measured> ") {
        "<size>"
    } else if token.strip_prefix("127.0.0.1:").is_some_and(|port| port.parse::<u16>().is_ok()) {
        "<address>"
    } else {
        token
    }
}

/// Prints which blocks were skipped and why.
#[expect(clippy::print_stdout, reason = "the test prints a report")]
fn report(name: &str, run_count: usize, skipped: &[(usize, &String)]) {
    println!("{name}: {run_count} blocks and commands run, {} blocks skipped", skipped.len());
    for (line, skip_reason) in skipped {
        println!("{name}:{line}: not run: {skip_reason}");
    }
}

/// Runs all blocks of a document in order. Returns the failures and the number of skipped blocks.
pub(super) fn run_document(name: &str, document: &str, on_path: bool) -> (Vec<String>, usize) {
    let blocks = blocks(document);
    let unknown = blocks.iter().filter(|block| !BLOCK_LANGUAGES.contains(&block.kind.as_str()));
    let mut failures: Vec<_> = unknown
        .map(|block| {
            format!(
                "{name}:{}: unknown block language {:?}; use one of {BLOCK_LANGUAGES:?}",
                block.line, block.kind
            )
        })
        .collect();
    let mut sandbox = DocSandbox::new(on_path);
    if document.contains("kvstore_client") || document.contains("@kvstore/client") {
        sandbox.install_clients();
    }
    let mut documented = documented_commands(&blocks);
    let second = document
        .contains(SECOND_SERVER_MARKER)
        .then(|| ServerProcess::start(&sandbox.dir.path().join("second-data"), &[]));
    if let Some(second) = &second {
        for example in &mut documented {
            example.command = example.command.replace(SECOND_URL, &second.url);
        }
    }
    for example in &documented {
        if example.command.starts_with("make run") {
            sandbox = sandbox.restart(&example.command);
        } else if let Some(failure) = sandbox.check_command(example) {
            failures.push(format!(
                "{name}:{}: {}\n{failure}",
                example.line,
                example.command.trim_end()
            ));
        }
    }
    let skipped: Vec<_> =
        blocks.iter().filter_map(|block| Some((block.line, block.skip_reason.as_ref()?))).collect();
    report(name, documented.len(), &skipped);
    if let Some(second) = second {
        second.stop();
    }
    sandbox.server.stop();
    (failures, skipped.len())
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Asserts that a document's examples work. The limits ensure that the test cannot pass merely
/// because examples were removed or skipped. Names that are joined by ` + ` form one document.
#[track_caller]
fn assert_examples_work(name: &str, on_path: bool, min_examples: usize, max_skipped: usize) {
    let read =
        |name| std::fs::read_to_string(repository().join(name)).expect("the document exists");
    let document: String = name.split(" + ").map(read).collect();
    assert!(
        documented_commands(&blocks(&document)).len() >= min_examples,
        "{name} has fewer runnable examples than expected"
    );
    let (failures, skipped) = run_document(name, &document, on_path);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(
        skipped <= max_skipped,
        "{name} has {skipped} skipped blocks, but at most {max_skipped} are allowed"
    );
}

#[test]
fn tutorial_examples_work() {
    assert_examples_work("docs/getting-started.md", false, 15, 1);
}

#[test]
fn readme_examples_work_and_the_tutorial_works_after_them() {
    assert_examples_work("README.md + docs/getting-started.md", false, 21, 2);
}

#[test]
fn recipe_examples_work() {
    assert_examples_work("docs/guides/recipes.md", true, 21, 0);
}

#[test]
fn import_and_export_examples_work() {
    assert_examples_work("docs/guides/import-export.md", true, 5, 3);
}

#[test]
fn django_guide_examples_work() {
    assert_examples_work("docs/guides/migrate-from-django.md", true, 1, 1);
}

#[test]
fn redis_migration_examples_work() {
    assert_examples_work("docs/guides/migrate-from-redis.md", true, 1, 1);
}

#[test]
fn redis_over_http_examples_work() {
    assert_examples_work("docs/guides/redis-over-http.md", true, 3, 1);
}

#[test]
fn job_queue_guide_examples_work() {
    assert_examples_work("docs/guides/job-queues.md", true, 1, 6);
}

#[test]
fn client_readme_examples_work() {
    assert_examples_work("clients/js/README.md", true, 1, 1);
    assert_examples_work("clients/python/README.md", true, 2, 1);
}

#[test]
fn server_guide_examples_work() {
    assert_examples_work("docs/operations/server.md", true, 3, 0);
}

#[test]
fn backup_guide_examples_work() {
    assert_examples_work("docs/operations/backup.md", true, 2, 3);
}

#[test]
fn postgres_guide_examples_work() {
    assert_examples_work("docs/operations/postgres.md", true, 1, 2);
}

/// These pages have no runnable examples. The test runs any that are added, and limits the number
/// of skipped blocks.
#[test]
fn remaining_pages_skip_only_known_examples() {
    assert_examples_work("docs/concepts.md", true, 0, 0);
    assert_examples_work("docs/operations/security.md", true, 0, 4);
    assert_examples_work("docs/operations/cluster.md", true, 0, 1);
    assert_examples_work("docs/operations/production.md", true, 0, 9);
    assert_examples_work("docs/operations/troubleshooting.md", true, 0, 0);
    assert_examples_work("docs/operations/upgrading.md", true, 0, 0);
    assert_examples_work("docs/reliability.md", true, 0, 1);
    assert_examples_work("docs/benchmarks.md", true, 0, 1);
    assert_examples_work("docs/operations/citus.md", true, 0, 3);
}

#[test]
fn settings_reference_examples_work() {
    assert_examples_work("docs/reference/settings.md", true, 1, 0);
}

#[test]
fn outdated_examples_are_reported_with_their_line_numbers() {
    let document = r#"
```sh
kvstore put k v
```
```text
created k (revision 2)
```
```sh
kvstore pull k
```
```sh
curl -s http://127.0.0.1:8000/kv-store/v1/kv/nothing/
```
```console
$ kvstore get k
w
$ kvstore get nothing; true
```
<!-- not run: it is wrong -->
```sh
false
```
```bash
true
```
"#;
    let (failures, skipped) = run_document("wrong.md", document, true);
    let locations: Vec<_> =
        failures.iter().filter_map(|failure| failure.split(": ").next()).collect();
    let lines = ["23", "2", "8", "11", "15", "17"].map(|line| format!("wrong.md:{line}"));
    assert_eq!(locations, lines, "{}", failures.join("\n\n"));
    assert_eq!(skipped, 1);
}

#[test]
fn normalization_hides_only_values_that_vary_between_runs() {
    let same = [
        (r#"{"at":"2026-11-23T04:36:16.119406Z"}"#, r#"{"at":"2027-01-02T03:04:05.000001Z"}"#),
        (r#""request_id":"952a33e2318336a7-1""#, r#""request_id":"ffff33e2318336a7-92""#),
        (r#""revision":1797537004819291"#, r#""revision":1799429400000002"#),
        ("(9 files, 1.5 KiB, 0.0 s)\n", "(12 files, 20 B, 1.2 s)"),
        ("http://127.0.0.1:8000/x", "http://127.0.0.1:41000/x"),
        (r#""latency_ms": 0.01"#, r#""latency_ms": 12"#),
    ];
    for (one, other) in same {
        assert_eq!(normalized(one), normalized(other));
    }
    for (one, other) in [
        ("revision 3", "revision 4"),
        (r#""revision":1"#, r#""revision":1799429400000002"#),
        (r#""version":1"#, r#""version":2"#),
        ("a\tb", "a b"),
        ("3 entries", "4 entries"),
    ] {
        assert_ne!(normalized(one), normalized(other));
    }
}
