//! Tests one rule: every way out of a server and back reproduces the store, under the settings that
//! accepted it.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "an unexpected reply must fail the test"
)]

mod stores;

use std::fs::File;

use kvstore_testkit::RedisServer;

use self::stores::{LARGE_KEYS_MAX, StoreContents, StoreGenerator, contents};
use crate::{
    archive::{ArchiveFixture, wait_until_archived},
    support::{
        backend::TestDatabase,
        cluster_nodes::{TestCluster, wait_for_leader},
        collections::succeed,
        noise::noise,
        resp_client::{LISTEN, RespClient, port},
        running::{ServerProcess, expect_exit, kvstore},
    },
};

const SMALL_MEMORY: &str = "--memory-mb 128";
const SMALL_REQUESTS: &str = "--max-value-bytes 100000 --max-body-bytes 100000";

/// A generated store with a backup and an archive.
struct RoundTrip {
    source: ServerProcess,
    files: ArchiveFixture,
    flags: Vec<&'static str>,
    expected: StoreContents,
}

impl RoundTrip {
    fn new(flags: &'static str, value_bytes_max: usize, large_keys: usize) -> Self {
        let files = ArchiveFixture::new();
        let flags = Vec::from_iter(flags.split_whitespace().chain(LISTEN));
        let archive = ["--archive", &files.location(), "--archive-every", "1"];
        let source =
            ServerProcess::start(files.path("source").as_ref(), &[&flags[..], &archive].concat());
        wait_until_archived(&source);
        let mut generator = StoreGenerator::new(port(&source));
        generator.add_ordinary_keys((1 << 20).min(value_bytes_max / 2));
        generator.add_largest_values(value_bytes_max, large_keys);
        let largest = noise(1, value_bytes_max);
        expect_exit(&source.client(&["put", "largest", "-"], &largest), 0);
        for (key, document) in
            [("spaces", " [1] "), ("lines", "[\r\n1]"), ("escapes", r#""\u00e9\/""#)]
        {
            expect_exit(
                &source.client(&["put", key, document, "--content-type", "application/json"], b""),
                0,
            );
        }
        let trip = Self { expected: contents(port(&source)), source, files, flags };
        assert_eq!(trip.expected.len(), 16 * 6 + 4 + large_keys);
        trip.run(&trip.source, "backup @backup");
        trip
    }

    /// Runs a command, in which `@NAME` stands for a temporary path.
    #[track_caller]
    fn run(&self, server: &ServerProcess, line: &str) {
        let words = line
            .split(' ')
            .map(|word| word.strip_prefix('@').map_or(word.into(), |name| self.files.path(name)));
        let output = kvstore(&[])
            .args(words)
            .env("KVSTORE_URL", format!("http://{}", server.address()))
            .output();
        expect_exit(&output.expect("the command starts"), 0);
    }

    fn serve(&self, directory: &str) -> ServerProcess {
        ServerProcess::start(self.files.path(directory).as_ref(), &self.flags)
    }

    #[track_caller]
    fn assert_reproduced(&self, port: u16, way: &str) {
        let found = contents(port);
        for key @ (database, name) in self.expected.keys().chain(found.keys()) {
            let name = || name.escape_ascii().to_string();
            assert_eq!(
                found.get(key),
                self.expected.get(key),
                "{way}: {:.80} in database {database}",
                name()
            );
        }
    }

    #[track_caller]
    fn assert_loads(&self, server: &ServerProcess, line: &str) {
        self.run(server, line);
        self.assert_reproduced(port(server), line);
    }

    fn check_every_way(&self) {
        for (name, flag) in [("values", ""), ("entries", " --with-metadata")] {
            self.run(&self.source, &format!("export @{name}.ndjson{flag}"));
            self.assert_loads(&self.serve(name), &format!("import @{name}.ndjson{flag}"));
        }
        self.check_redis();
        wait_until_archived(&self.source);
        for (name, from) in [("from-backup", "@backup"), ("from-archive", &self.files.location())] {
            self.run(&self.source, &format!("restore {from} --data-dir @{name}"));
            self.assert_reproduced(port(&self.serve(name)), name);
        }
        succeed(&mut RespClient::connect(&self.source), "FLUSHALL");
        let revisions = crate::undo::deletions(&self.source);
        self.assert_loads(
            &self.source,
            &format!("undo {} --deleted-at {revisions}", self.files.location()),
        );
    }

    fn check_redis(&self) {
        let redis = RedisServer::start(&[]).expect("Redis starts");
        self.run(&self.source, "export @commands --format resp");
        let commands = File::open(self.files.path("commands")).expect("the export");
        let piped = kvstore_testkit::program("redis-cli")
            .args(["-u", &redis.url(), "--pipe"])
            .stdin(commands)
            .output();
        expect_exit(&piped.expect("redis-cli starts"), 0);
        self.assert_reproduced(redis.port(), "Redis");
        self.assert_loads(
            &self.serve("from-redis"),
            &format!("import --from-redis redis://127.0.0.1:{}", redis.port()),
        );
    }

    /// Moves the store into another deployment, out of it, and back in.
    fn check_deployment(&self, server: &ServerProcess) {
        self.assert_loads(server, "undo @backup --prefix=");
        self.run(server, "export @moved.ndjson --force");
        succeed(&mut RespClient::connect(server), "FLUSHALL");
        self.assert_loads(server, "import @moved.ndjson");
    }

    fn check_cluster_and_postgres(&self) {
        self.check_deployment(&TestDatabase::create().start_node(&self.flags));
        let layout = TestCluster::new(3);
        let nodes = layout.spawn_members(&self.flags);
        self.check_deployment(&nodes[(wait_for_leader(|node| nodes[node].is_leader()) + 1) % 3]);
    }
}

#[test]
fn small_requests_reproduce_the_store() {
    RoundTrip::new(SMALL_REQUESTS, 100_000, LARGE_KEYS_MAX).check_every_way();
}

#[test]
fn small_requests_reproduce_the_store_in_a_cluster_and_on_postgres() {
    RoundTrip::new(SMALL_REQUESTS, 100_000, LARGE_KEYS_MAX).check_cluster_and_postgres();
}

#[test]
fn small_memory_reproduces_the_store() {
    RoundTrip::new(SMALL_MEMORY, 16 << 20, 1).check_every_way();
}

#[test]
#[ignore = "takes minutes"]
fn small_memory_reproduces_every_type() {
    RoundTrip::new(SMALL_MEMORY, 16 << 20, LARGE_KEYS_MAX).check_every_way();
}

#[test]
#[ignore = "takes minutes"]
fn small_memory_reproduces_every_type_in_a_cluster_and_on_postgres() {
    RoundTrip::new(SMALL_MEMORY, 16 << 20, LARGE_KEYS_MAX).check_cluster_and_postgres();
}

#[test]
#[ignore = "takes minutes"]
fn default_settings_reproduce_the_store() {
    RoundTrip::new("", 16 << 20, LARGE_KEYS_MAX).check_every_way();
}

#[test]
fn import_adds_its_prefix_to_the_original_names() {
    let mut trip = RoundTrip::new(SMALL_REQUESTS, 100_000, 0);
    let mut wire = RespClient::connect(&trip.source);
    succeed(&mut wire, &format!("SET {} 1", "k".repeat(252)));
    trip.expected = contents(port(&trip.source));
    // The prefix would become part of the names in other databases.
    trip.expected.retain(|(database, name), _| {
        let is_kept = *database == 0;
        if !is_kept {
            succeed(&mut wire, &format!("SELECT {database}"));
            wire.call(&[b"DEL", name]);
        }
        is_kept
    });
    trip.expected = trip
        .expected
        .into_iter()
        .map(|((_, name), value)| ((3, [b"p", &*name].concat()), value))
        .collect();
    trip.run(&trip.source, "export @keys.ndjson --compact");
    trip.expected.remove(&(3, b"plines".into()));
    let target = trip.serve("target");
    trip.run(&target, "import @keys.ndjson --prefix db3:p");
    assert_eq!(RespClient::connect(&target).query("SELECT 3; GETDEL plines"), "+OK; [1]");
    trip.assert_reproduced(port(&target), "a prefix");
}

#[test]
fn hash_that_does_not_fit_into_memory_as_json_is_exported() {
    let mut trip = RoundTrip::new(SMALL_MEMORY, 100_000, 0);
    for (field, bytes) in [(b"f", 10 << 20), (b"g", 5 << 20)] {
        // The write needs most of the budget, of which the archiver uses a part until it is done.
        wait_until_archived(&trip.source);
        let reply =
            RespClient::connect(&trip.source).call(&[b"HSET", b"h", field, &vec![b'v'; bytes]]);
        assert_eq!(reply.to_string(), ":1");
    }
    trip.expected = contents(port(&trip.source));
    trip.run(&trip.source, "export @all.ndjson --retry-for 5");
    trip.assert_loads(&trip.serve("target"), "import @all.ndjson");
}

#[test]
fn value_that_has_grown_beyond_the_largest_request_is_reproduced() {
    let mut trip = RoundTrip::new("--memory-mb 64", 100_000, 0);
    let mut wire = RespClient::connect(&trip.source);
    // The value needs the whole budget, of which the archiver sometimes uses a part.
    crate::support::running::eventually("the bitmap is stored", || {
        wire.query("SETBIT bits 134217727 1") == ":0"
    });
    trip.expected = contents(port(&trip.source));
    trip.run(&trip.source, "backup @grown");
    trip.assert_loads(&trip.serve("target"), "undo @grown --prefix=");
}
