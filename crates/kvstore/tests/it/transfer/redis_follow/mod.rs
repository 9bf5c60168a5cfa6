//! Imports from a Redis server that keeps changing.

mod following;
mod relay;
mod single_copy;

use kvstore_testkit::{ChildProcess, RedisServer, Signal};
use tempfile::TempDir;

use crate::support::{
    resp_client::{RespClient, start},
    running::{ServerProcess, eventually, kvstore},
};

/// A source and an empty target.
struct Move {
    redis: RedisServer,
    source: RespClient,
    server: ServerProcess,
    target: RespClient,
    _dir: TempDir,
}

impl Move {
    fn from_redis() -> Self {
        Self::from(RedisServer::start(&[]).expect("Redis starts"))
    }

    fn from(redis: RedisServer) -> Self {
        Self::with_flags(redis, &[])
    }

    fn with_flags(redis: RedisServer, flags: &[&str]) -> Self {
        let (server, dir) = start(flags);
        let source = RespClient::connect_to_port(redis.port());
        let target = RespClient::connect(&server);
        Self { redis, source, server, target, _dir: dir }
    }

    fn spawn(&self, url: &str, arguments: &[&str]) -> Import {
        let mut command = kvstore(&[&["import", "--from-redis", url], arguments].concat());
        command.env("KVSTORE_URL", &self.server.url);
        Import(ChildProcess::start("the import", command, None).expect("the import starts"))
    }

    /// Starts to follow the source, and waits for the end of the scan.
    fn follow(&self, url: &str, arguments: &[&str]) -> Import {
        let import = self.spawn(url, &[&["--follow"], arguments].concat());
        import.0.wait_for_log("backlog: ").expect("the scan ends");
        import
    }

    #[track_caller]
    fn wait_for(&mut self, commands: &str, replies: &str) {
        eventually(&format!("{commands} returns {replies}"), || {
            self.target.query(commands) == replies
        });
    }
}

struct Import(ChildProcess);

impl Import {
    /// Presses Ctrl-C, and returns the output.
    #[track_caller]
    fn finish(self, code: i32) -> String {
        self.0.signal(Signal::INT).expect("the import runs");
        self.expect_exit(code)
    }

    #[track_caller]
    fn expect_exit(mut self, code: i32) -> String {
        let status = self.0.blocking_wait().expect("the import ends");
        let output = self.0.log().expect("the output is readable");
        assert_eq!(status.code(), Some(code), "{output}");
        output
    }
}

/// Returns the URL of a user with only the permissions that the manual requires.
fn restricted_url(redis: &RedisServer) -> String {
    let user = "ACL SETUSER mover on >secret ~* +@read +@connection +function|list";
    assert_eq!(RespClient::connect_to_port(redis.port()).query(user), "+OK");
    format!("redis://mover:secret@127.0.0.1:{}", redis.port())
}

/// Closes the import's tracking connection, which is the only one with RESP3.
fn kill_tracker(wire: &mut RespClient) {
    let clients = wire.query("CLIENT LIST");
    let tracker = clients.lines().find(|line| line.contains("resp=3")).expect("a client tracks");
    let id = tracker.split(' ').next().expect("the line has an ID").trim_start_matches("id=");
    assert_eq!(wire.query(&format!("CLIENT KILL ID {id}")), ":1");
}
