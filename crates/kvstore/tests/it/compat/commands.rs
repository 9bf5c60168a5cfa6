//! Command lines that scripts had for an earlier version, each sequence in a folder of its own and against a server of its own.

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
    FIRST_TOKEN, archive,
    difference::{json, shown},
    kept,
    recording::{Line, compare},
};
use crate::{
    docs::readme::normal,
    redis_protocol,
    support::{
        cluster_nodes::Nodes,
        running::{Server, eventually, run, text},
    },
};

/// No line takes longer; `timeout` ends it with all that it started.
const SECONDS_MAX: &str = "60";

/// The exit code of what is not taken, and may be taken one day.
const REFUSED: i32 = 2;

/// A line for a shell, and what came of it. `$KVSTORE_URL`, `$PORT` and `$DATA` are those of the server, and nobody answers at `$AWAY`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Said {
    line: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    stdin: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit: Option<i32>,
    #[serde(default)]
    stdout: String,
}

/// A text without what differs from run to run, and without revisions, which count the writes before.
fn comparable(text: &str) -> String {
    let text = normal(text);
    let mut parts = text.split("revision");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |before, part| {
        before
            + "revision"
            + part.trim_start_matches(|c: char| " \":".contains(c) || c.is_ascii_digit())
    })
}

/// The documents of a text, if it is nothing else.
fn documents(text: &str) -> Option<Vec<Value>> {
    let documents: Vec<Value> =
        Deserializer::from_str(text).into_iter().collect::<Result<_, _>>().ok()?;
    documents
        .iter()
        .all(|document| document.is_object() || document.is_array())
        .then_some(documents)
        .filter(|all| !all.is_empty())
}

impl Line for Said {
    fn is_answered(&self) -> bool {
        self.exit.is_some()
    }

    fn differences(&self, now: &Self) -> Vec<String> {
        let line = shown(&self.line);
        let mut found = Vec::new();
        if self.exit == Some(REFUSED) && now.exit == Some(0) {
            return found;
        }
        if self.exit != now.exit {
            found.push(format!(
                "`{line}` exits with {}, not {}",
                now.exit.unwrap_or(-1),
                self.exit.unwrap_or(-1)
            ));
        }
        match documents(&self.stdout).zip(documents(&now.stdout)) {
            Some((was, now)) if was.len() == now.len() => {
                let mut differences = Vec::new();
                was.iter().zip(&now).for_each(|(was, now)| json("", was, now, &mut differences));
                found
                    .extend(differences.iter().map(|difference| format!("`{line}`: {difference}")));
            }
            _ if comparable(&self.stdout) == comparable(&now.stdout) => {}
            _ => found.push(format!(
                "`{line}` printed {}, prints {}",
                shown(&comparable(&self.stdout)),
                shown(&comparable(&now.stdout))
            )),
        }
        found
    }
}

/// A folder for scripts: `kvstore` is on the PATH, and nothing of this machine's settings.
struct Place {
    folder: PathBuf,
    path: String,
    server: Server,
    data: PathBuf,
    away: String,
    /// Variables that this record alone has.
    variables: Vec<(&'static str, String)>,
}

impl Place {
    fn new(root: &Path, away: &TcpSocket, variables: Vec<(&'static str, String)>) -> Self {
        let (folder, commands, data) =
            (root.join("scripts"), root.join("commands"), root.join("data"));
        fs::create_dir(&folder).and(fs::create_dir(&commands)).expect("folders");
        symlink(env!("CARGO_BIN_EXE_kvstore"), commands.join("kvstore")).expect("a link");
        let path = format!("{}:{}", commands.display(), std::env::var("PATH").expect("a PATH"));
        let server = Server::start(&data, &["--free-space-floor-mb", "1"]);
        let away = format!("http://{}", away.local_addr().expect("an address"));
        Self { folder, path, server, data, away, variables }
    }

    fn run(&self, said: &Said) -> Said {
        let mut shell = Command::new("timeout");
        shell.args([SECONDS_MAX, "bash", "-c", &said.line]).current_dir(&self.folder).env_clear();
        shell.env("PATH", &self.path).env("HOME", &self.folder).env("COLUMNS", "120");
        let port = self.server.url.rsplit(':').next().expect("a port");
        shell
            .env("KVSTORE_URL", &self.server.url)
            .env("PORT", port)
            .env("DATA", &self.data)
            .env("AWAY", &self.away);
        shell.envs(self.variables.iter().cloned());
        let output = run(shell, said.stdin.as_bytes());
        let stdout = text(&output.stdout).replace(&self.folder.display().to_string(), "~");
        Said {
            line: said.line.clone(),
            stdin: said.stdin.clone(),
            exit: output.status.code(),
            stdout,
        }
    }
}

/// Runs all lines of a record.
#[track_caller]
fn commands_end_as(record: &str, variables: Vec<(&'static str, String)>) {
    let root = TempDir::new().expect("a directory");
    // It is bound and does not listen, so connections are refused.
    let away = TcpSocket::new_v4().expect("a socket");
    away.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let place = Place::new(root.path(), &away, variables);
    compare(record, |said: &Said| place.run(said));
    place.server.stop();
}

#[test]
fn commands_of_november_end_as_then() {
    commands_end_as("commands/2026-11-28.ndjson", Vec::new());
}

#[test]
fn commands_of_december_end_as_then() {
    commands_end_as("commands/2026-12-21.ndjson", Vec::new());
}

/// `$PLACE` is the first kept archive.
#[test]
fn commands_for_archives_end_as_then() {
    let dir = TempDir::new().expect("a directory");
    archive::unpack(&kept("stored/archive-0.1.0/place.tar.zst"), dir.path());
    commands_end_as(
        "commands/2026-12-25-archive.ndjson",
        vec![("PLACE", dir.path().join("place").display().to_string())],
    );
}

/// `$REDIS` is the port for Redis's protocol of the server at `$KVSTORE_URL`.
#[test]
fn commands_of_redis_cli_end_as_then() {
    let (server, _dir) = redis_protocol::start(&[]);
    let variables = vec![
        ("KVSTORE_URL", server.url.clone()),
        ("REDIS", redis_protocol::port(&server).to_string()),
    ];
    commands_end_as("commands/2026-12-25-redis.ndjson", variables);
}

/// `$KVSTORE_URL`, `$SECOND` and `$THIRD` are a cluster with a token, `$FOURTH` and `$FIFTH` empty nodes, and `$STOPPED` is a single node's data.
#[test]
fn commands_for_clusters_and_tokens_end_as_then() {
    let nodes = Nodes::new(6);
    let start = |node: usize| {
        let mut command = nodes.command(node, &[0, 1, node.max(2)]);
        command.env("KVSTORE_TOKEN", FIRST_TOKEN);
        Server::start_command(command)
    };
    let running = [0, 1, 2, 3, 4].map(start);
    eventually("the cluster is made", || {
        running[..3].iter().all(|node| node.http_get("/readyz").contains(" 200 "))
    });
    Server::start(&nodes.data(5), &[]).stop();
    let urls = ["KVSTORE_URL", "SECOND", "THIRD", "FOURTH", "FIFTH"]
        .into_iter()
        .zip(running.iter().map(|node| node.url.clone()));
    let others = [
        ("KVSTORE_TOKEN", FIRST_TOKEN.to_owned()),
        ("STOPPED", nodes.data(5).display().to_string()),
    ];
    commands_end_as("commands/2026-12-22-cluster.ndjson", urls.chain(others).collect());
}
