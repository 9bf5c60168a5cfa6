//! Replays shell commands that were recorded with earlier versions. Each recording runs in a
//! separate directory against a separate server.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use serde::{Deserialize, Serialize};
use serde_json::{Deserializer, Value};
use tempfile::TempDir;
use tokio::net::TcpSocket;

use super::{
    ROOT_TOKEN,
    difference::{abbreviate, diff_json, without_version},
    fixture_path,
    recording::{RecordedLine, replay_and_compare},
    tarball,
};
use crate::{
    docs::readme::normalized,
    support::{
        cluster_nodes::TestCluster,
        resp_client,
        running::{ServerProcess, eventually, run, text},
    },
};

/// The time limit for one command. After it, `timeout` kills the command and its child processes.
const TIMEOUT_SECONDS: &str = "60";

/// The exit code of a rejected command. A later version is allowed to accept such a command.
const EXIT_REJECTED: i32 = 2;

/// A shell command and its result. `$KVSTORE_URL`, `$PORT` and `$DATA` refer to the server, and
/// `$AWAY` is a URL at which nothing listens.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordedCommand {
    line: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    stdin: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit: Option<i32>,
    #[serde(default)]
    stdout: String,
}

/// Removes the parts of `text` that vary between runs, including revisions, which depend on the
/// number of earlier writes, and the version and commit of the build.
fn comparable(text: &str) -> String {
    let lines =
        text.lines().map(|line| if line.starts_with("commit ") { "commit <id>" } else { line });
    let text = without_version(&normalized(&lines.collect::<Vec<_>>().join("\n")));
    let mut parts = text.split("revision");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |before, part| {
        before
            + "revision"
            + part.trim_start_matches(|c: char| " \":".contains(c) || c.is_ascii_digit())
    })
}

/// Parses `text` as a sequence of JSON objects or arrays. Returns `None` if it contains anything
/// else.
fn documents(text: &str) -> Option<Vec<Value>> {
    let documents: Vec<Value> =
        Deserializer::from_str(text).into_iter().collect::<Result<_, _>>().ok()?;
    documents
        .iter()
        .all(|document| document.is_object() || document.is_array())
        .then_some(documents)
        .filter(|all| !all.is_empty())
}

impl RecordedLine for RecordedCommand {
    fn has_response(&self) -> bool {
        self.exit.is_some()
    }

    fn differences(&self, current: &Self) -> Vec<String> {
        let line = abbreviate(&self.line);
        let mut found = Vec::new();
        if self.exit == Some(EXIT_REJECTED) && current.exit == Some(0) {
            return found;
        }
        if self.exit != current.exit {
            found.push(format!(
                "`{line}` exits with {}, not {}",
                current.exit.unwrap_or(-1),
                self.exit.unwrap_or(-1)
            ));
        }
        match documents(&self.stdout).zip(documents(&current.stdout)) {
            Some((recorded, current)) if recorded.len() == current.len() => {
                let mut differences = Vec::new();
                recorded.iter().zip(&current).for_each(|(recorded, current)| {
                    diff_json("", recorded, current, &mut differences)
                });
                found
                    .extend(differences.iter().map(|difference| format!("`{line}`: {difference}")));
            }
            _ if comparable(&self.stdout) == comparable(&current.stdout) => {}
            _ => found.push(format!(
                "`{line}` printed {}, prints {}",
                abbreviate(&comparable(&self.stdout)),
                abbreviate(&comparable(&current.stdout))
            )),
        }
        found
    }
}

/// The environment in which the commands run. It has `kvstore` on the `PATH` and inherits no other
/// settings from this machine.
struct ScriptEnvironment {
    work_dir: PathBuf,
    path: String,
    server: ServerProcess,
    data: PathBuf,
    unreachable: String,
    /// Additional environment variables for this recording.
    variables: Vec<(&'static str, String)>,
}

impl ScriptEnvironment {
    #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
    fn new(root: &Path, unreachable: &TcpSocket, variables: Vec<(&'static str, String)>) -> Self {
        let (work_dir, commands, data) =
            (root.join("scripts"), root.join("commands"), root.join("data"));
        fs::create_dir(&work_dir).and(fs::create_dir(&commands)).expect("folders");
        symlink(env!("CARGO_BIN_EXE_kvstore"), commands.join("kvstore")).expect("a link");
        let path = format!("{}:{}", commands.display(), std::env::var("PATH").expect("a PATH"));
        let server = ServerProcess::start(&data, &["--free-space-floor-mb", "1"]);
        let unreachable = format!("http://{}", unreachable.local_addr().expect("an address"));
        Self { work_dir, path, server, data, unreachable, variables }
    }

    fn run(&self, command: &RecordedCommand) -> RecordedCommand {
        let mut shell = Command::new("timeout");
        shell
            .args([TIMEOUT_SECONDS, "bash", "-c", &command.line])
            .current_dir(&self.work_dir)
            .env_clear();
        shell.env("PATH", &self.path).env("HOME", &self.work_dir).env("COLUMNS", "120");
        let port = self.server.url.rsplit(':').next().expect("a port");
        shell
            .env("KVSTORE_URL", &self.server.url)
            .env("PORT", port)
            .env("DATA", &self.data)
            .env("AWAY", &self.unreachable);
        shell.envs(self.variables.iter().cloned());
        let output = run(shell, command.stdin.as_bytes());
        let stdout = text(&output.stdout).replace(&self.work_dir.display().to_string(), "~");
        RecordedCommand {
            line: command.line.clone(),
            stdin: command.stdin.clone(),
            exit: output.status.code(),
            stdout,
        }
    }
}

/// Replays all commands of a recording and compares their results with the recorded ones.
#[track_caller]
fn assert_commands_match(recording: &str, variables: Vec<(&'static str, String)>) {
    let root = TempDir::new().expect("a directory");
    // The socket is bound but does not listen, so connections to it are refused.
    let unreachable = TcpSocket::new_v4().expect("a socket");
    unreachable.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let environment = ScriptEnvironment::new(root.path(), &unreachable, variables);
    replay_and_compare(recording, |command: &RecordedCommand| environment.run(command));
    environment.server.stop();
}

#[test]
fn commands_match_the_november_recording() {
    assert_commands_match("commands/2026-11-28.ndjson", Vec::new());
}

#[test]
fn commands_match_the_december_recording() {
    assert_commands_match("commands/2026-12-21.ndjson", Vec::new());
}

/// The recorded commands refer to the location of the oldest archive fixture as `$PLACE`.
#[test]
fn archive_commands_match_their_recording() {
    let dir = TempDir::new().expect("a directory");
    tarball::unpack(&fixture_path("stored/archive-0.1.0/place.tar.zst"), dir.path());
    assert_commands_match(
        "commands/2026-12-25-archive.ndjson",
        vec![("PLACE", dir.path().join("place").display().to_string())],
    );
}

/// `$REDIS` is the Redis protocol port of the server at `$KVSTORE_URL`.
#[test]
fn redis_cli_commands_match_their_recording() {
    let (server, _dir) = resp_client::start(&[]);
    let variables = vec![
        ("KVSTORE_URL", server.url.clone()),
        ("REDIS", resp_client::port(&server).to_string()),
    ];
    assert_commands_match("commands/2026-12-25-redis.ndjson", variables);
}

/// `$KVSTORE_URL`, `$SECOND` and `$THIRD` form a cluster that requires a token. `$FOURTH` and
/// `$FIFTH` are empty nodes, and `$STOPPED` is the data directory of a stopped single node.
#[test]
fn cluster_and_token_commands_match_their_recording() {
    let nodes = TestCluster::new(6);
    let start = |node: usize| {
        let mut command = nodes.command(node, &[0, 1, node.max(2)]);
        command.env("KVSTORE_TOKEN", ROOT_TOKEN);
        ServerProcess::start_command(command)
    };
    let running = [0, 1, 2, 3, 4].map(start);
    eventually("the cluster is ready", || {
        running[..3].iter().all(|node| node.http_get("/readyz").contains(" 200 "))
    });
    ServerProcess::start(&nodes.data(5), &[]).stop();
    let urls = ["KVSTORE_URL", "SECOND", "THIRD", "FOURTH", "FIFTH"]
        .into_iter()
        .zip(running.iter().map(|node| node.url.clone()));
    let others = [
        ("KVSTORE_TOKEN", ROOT_TOKEN.to_owned()),
        ("STOPPED", nodes.data(5).display().to_string()),
    ];
    assert_commands_match("commands/2026-12-22-cluster.ndjson", urls.chain(others).collect());
}
