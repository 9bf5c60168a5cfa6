//! Imports from a Redis server that keeps changing.

mod clusters;
mod extra_keys;
mod following;
mod ownership;
mod random_faults;
mod relay;
mod single_copy;
mod source_facts;

use std::{fs, path::PathBuf, process::Command};

use kvstore_testkit::{ChildProcess, RedisServer, Signal};

use crate::support::{
    backend::{Backend, TestStorage},
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, eventually, expect_exit, kvstore, run},
};

/// A source and an empty target.
struct Move {
    redis: RedisServer,
    source: RespClient,
    server: ServerProcess,
    target: RespClient,
    storage: TestStorage,
}

impl Move {
    fn from_redis() -> Self {
        Self::from(RedisServer::start(&[]).expect("Redis starts"))
    }

    fn from(redis: RedisServer) -> Self {
        Self::with_flags(redis, &[])
    }

    fn with_flags(redis: RedisServer, flags: &[&str]) -> Self {
        Self::with_backend(redis, Backend::Embedded, flags)
    }

    fn with_backend(redis: RedisServer, backend: Backend, flags: &[&str]) -> Self {
        let (server, storage) = backend.start(&[&LISTEN, flags].concat());
        let source = RespClient::connect_to_port(redis.port());
        let target = RespClient::connect(&server);
        Self { redis, source, server, target, storage }
    }

    /// Kills kvstore, runs `change` on the folder that contains its data directory, and starts it again.
    fn crash_target(&mut self, change: impl FnOnce(PathBuf)) {
        self.server.signal(Signal::KILL);
        self.server.wait();
        if let TestStorage::Directory(dir) = &self.storage {
            change(dir.path().to_owned());
        }

        let address = self.server.address().to_owned();
        self.server = self.storage.start_at(&address, &LISTEN);
        self.target = RespClient::connect(&self.server);
    }

    /// Copies the data directory, as a snapshot of its volume does.
    fn save_target(&mut self) {
        self.crash_target(|dir| {
            let copy = Command::new("cp").current_dir(dir).args(["-a", "data", "saved"]).status();
            assert!(copy.expect("cp runs").success());
        });
    }

    fn back_up_target(&self) {
        let TestStorage::Directory(dir) = &self.storage else { unreachable!("no directory") };
        let [backup, saved] = ["backup", "saved"].map(|name| dir.path().join(name));
        let [backup, saved] = [&backup, &saved].map(|path| path.to_str().expect("UTF-8"));
        expect_exit(&self.server.client(&["backup", backup], b""), 0);
        expect_exit(&run(kvstore(&["restore", backup, "--data-dir", saved]), b""), 0);
        fs::remove_dir_all(backup).expect("the backup exists");
    }

    /// Returns to the saved data directory, or to an empty one if there is none.
    fn revert_target(&mut self) {
        self.crash_target(|dir| {
            fs::remove_dir_all(dir.join("data")).expect("the directory exists");
            if dir.join("saved").exists() {
                fs::rename(dir.join("saved"), dir.join("data")).expect("the copy can be moved");
            }
        });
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

/// Returns the URL of the user that the guide creates.
fn documented_url(redis: &RedisServer) -> String {
    let guide = include_str!("../../../../../../docs/guides/migrate-from-redis.md");
    let user = guide.lines().find(|line| line.starts_with("ACL SETUSER")).expect("a user");
    let user = user.replace("PASSWORD", "secret");
    assert_eq!(RespClient::connect_to_port(redis.port()).query(&user), "+OK");
    format!("redis://mover:secret@127.0.0.1:{}", redis.port())
}

/// Returns the URL of a user who may not run INFO, which is enough without `--follow`.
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
