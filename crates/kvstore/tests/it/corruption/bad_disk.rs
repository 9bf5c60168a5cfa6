//! Tests a single node whose disk has a bad block or fails writes, and the export that saves what is
//! still readable.

use std::{collections::BTreeSet, fs, os::unix::fs::FileExt as _};

use kvstore_testkit::Faults;
use tempfile::TempDir;

use crate::support::{
    collections::succeed,
    noise::noise,
    resp_client::{LISTEN, RespClient},
    running::{DEADLINE, ServerProcess, eventually, expect_exit, kvstore, put, run, text},
};

const KEYS: u64 = 600;

#[derive(Debug, Clone, Copy)]
enum Damage {
    FlippedBit,
    BadSector,
}

/// A data directory whose server has the preload library.
struct FaultyDisk {
    dir: TempDir,
    faults: Faults,
}

/// Returns an incompressible word, which can be found in the data files.
fn word(seed: u64, bytes: usize) -> String {
    noise(seed, bytes)
        .iter()
        .map(|byte| char::from(b'#' + byte % 56))
        .filter(|c| *c != ';')
        .collect()
}

impl FaultyDisk {
    fn new() -> Self {
        let dir = TempDir::new().expect("a directory");
        Self { faults: Faults::new(dir.path(), "server"), dir }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn serve(&self) -> ServerProcess {
        let mut command =
            kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir", &self.path("data")]);
        command.args(LISTEN).envs(self.faults.environment().expect("a library"));
        ServerProcess::start_command(command)
    }

    /// Corrupts the block of a stopped store that contains the value with this seed.
    fn damage(&self, damage: Damage, seed: u64) {
        let marker = word(seed, 40);
        let files = fs::read_dir(self.path("data/db-000001")).expect("a database").flatten();
        let (file, offset) = files
            .filter_map(|file| {
                let bytes = fs::read(file.path()).ok()?;
                Some((
                    file,
                    bytes.windows(marker.len()).position(|bytes| bytes == marker.as_bytes())?,
                ))
            })
            .next()
            .expect("a file has the value");
        match damage {
            Damage::FlippedBit => {
                let file = fs::File::options().write(true).open(file.path()).expect("a file");
                file.write_all_at(&[marker.as_bytes().first().expect("a byte") ^ 1], offset as u64)
                    .expect("written");
            }
            Damage::BadSector => {
                self.faults
                    .break_disk(&format!("unreadable {offset} @{}", file.file_name().display()));
            }
        }
    }

    /// Stores `KEYS` values, and a large one under `large`.
    fn with_values() -> Self {
        let disk = Self::new();
        let server = disk.serve();
        let commands = (0..KEYS).map(|seed| format!("SET key:{seed:03} {}", word(seed, 1_000)));
        let large = format!("SET large {}", word(KEYS, 200_000));
        succeed(
            &mut RespClient::connect(&server),
            &Vec::from_iter(commands.chain([large])).join("; "),
        );
        server.stop();
        disk
    }

    /// Exports what is readable, and imports it into a new server. Returns that server and the messages.
    fn salvage(&self, server: &ServerProcess) -> (ServerProcess, String) {
        let file = self.path("saved.ndjson");
        let plain = server.client(&["export", "--dry-run"], b"");
        assert!(text(&plain.stderr).contains("add --skip-unreadable"), "{plain:?}");
        let output = server.client(&["export", &file, "--skip-unreadable"], b"");
        expect_exit(&output, 2);
        let copy = ServerProcess::start(self.path("copy").as_ref(), &LISTEN);
        expect_exit(&copy.client(&["import", &file], b""), 0);
        (copy, text(&output.stderr))
    }
}

#[test]
fn any_damage_degrades_health_but_leaves_the_store_writable() {
    for damage in [Damage::FlippedBit, Damage::BadSector] {
        for (key, seed) in [("key:300", 300), ("large", KEYS)] {
            let disk = FaultyDisk::with_values();
            disk.damage(damage, seed);
            for start in 0..3 {
                let server = disk.serve();
                let mut wire = RespClient::connect(&server);
                assert!(wire.query(&format!("GET {key}")).starts_with('-'), "{damage:?}, {key}");
                assert_eq!(server.health("/status"), "degraded", "{damage:?}, {key}");
                let problem = server.health("/storage/problem").to_string();
                assert!(problem.contains("backups no longer cover new writes"), "{problem}");
                succeed(&mut wire, &format!("MSET key:000 {start} key:599 {start}"));
                server.stop();
            }
        }
    }
}

#[test]
fn export_saves_every_readable_key_and_names_what_it_skips() {
    use Damage::{BadSector, FlippedBit};
    let cases: [&[(Damage, u64)]; 4] = [
        &[(BadSector, 300)],
        &[(BadSector, KEYS)],
        &[(FlippedBit, 150), (FlippedBit, 450), (FlippedBit, KEYS)],
        &[(FlippedBit, 0)],
    ];
    for damages in cases {
        let disk = FaultyDisk::with_values();
        damages.iter().for_each(|(damage, seed)| disk.damage(*damage, *seed));
        let server = disk.serve();
        let (copy, messages) = disk.salvage(&server);
        assert_eq!(
            messages.matches("unreadable, so skipped: ").count(),
            damages.len(),
            "{messages}"
        );
        let keys = (0..KEYS).map(|seed| format!("key:{seed:03}")).chain(["large".into()]);
        let (mut original, mut copy) = (RespClient::connect(&server), RespClient::connect(&copy));
        for key in keys {
            let stored = original.query(&format!("GET {key}"));
            let expected = if stored.starts_with("-ERR") { "nil" } else { &stored };
            assert!(copy.query(&format!("GET {key}")) == expected, "{key} after {messages}");
        }
    }
}

/// One block can hold distant parts of a collection.
#[test]
fn export_saves_the_readable_elements_of_a_damaged_collection() {
    for (add, read) in [
        ("RPUSH c WORD", "LINDEX c NUMBER"),
        ("XADD c 1-NUMBER field WORD", "XRANGE c 1-NUMBER 1-NUMBER"),
        ("ZADD c NUMBER WORD", "ZRANGE c NUMBER NUMBER BYSCORE"),
        ("HSET c NUMBER WORD", "HGET c NUMBER"),
    ] {
        let fill = |command: &str, seed: u64| {
            command.replace("NUMBER", &seed.to_string()).replace("WORD", &word(seed, 1_000))
        };
        let disk = FaultyDisk::new();
        let server = disk.serve();
        let commands = Vec::from_iter((0..KEYS).map(|seed| fill(add, seed)));
        succeed(&mut RespClient::connect(&server), &commands.join("; "));
        server.stop();
        [100, 300, KEYS - 1].into_iter().for_each(|seed| disk.damage(Damage::FlippedBit, seed));
        let server = disk.serve();
        let (copy, messages) = disk.salvage(&server);
        let [readable, saved] = [&server, &copy].map(|server| {
            let mut wire = RespClient::connect(server);
            let replies = String::from_iter((0..KEYS).map(|seed| wire.query(&fill(read, seed))));
            BTreeSet::from_iter((0..KEYS).filter(|seed| replies.contains(&word(*seed, 40))))
        });
        assert!(messages.contains(r#" of the collection "c""#), "{add}: {messages}");
        assert!(saved.is_superset(&readable) && saved.len() > 500, "{add}: {messages}");
    }
}

#[test]
fn export_leaves_out_a_collection_without_a_readable_element() {
    for add in ["RPUSH c", "SADD c", "XADD c * field"] {
        let disk = FaultyDisk::new();
        let server = disk.serve();
        succeed(&mut RespClient::connect(&server), &format!("{add} {}; SET k v", word(0, 200_000)));
        server.stop();
        disk.damage(Damage::BadSector, 0);
        let output = disk.serve().client(&["export", "--skip-unreadable"], b"");
        assert_eq!(expect_exit(&output, 2), "{\"key\":\"k\",\"value\":\"v\"}\n", "{add}");
        assert!(text(&output.stderr).contains("skipped: the collection \"c\"\n"), "{output:?}");
    }
}

#[test]
fn export_of_a_sound_store_skips_nothing() {
    let disk = FaultyDisk::with_values();
    let server = disk.serve();
    let export = |arguments: &[&str]| expect_exit(&server.client(arguments, b""), 0);
    assert!(export(&["export", "--skip-unreadable"]) == export(&["export"]));
}

#[test]
fn failed_flush_is_not_called_corruption() {
    let disk = FaultyDisk::new();
    let mut server = disk.serve();
    succeed(&mut RespClient::connect(&server), "SET kept 1");
    disk.faults.break_disk("sync EIO @.sst");
    assert!(!server.client(&["compact"], b"").status.success());
    eventually("a write fails", || !put(server.address(), "k", b"v", DEADLINE));
    assert_eq!(server.wait().code(), Some(5), "{}", server.log());
    assert!(!server.log().contains("corrupt"), "{}", server.log());
    disk.faults.break_disk("");
    assert_eq!(RespClient::connect(&disk.serve()).query("GET kept; SET k v"), "1; +OK");
}

/// After 61 MiB, the failed record still fits into the log file, but the next one starts a new file.
#[test]
fn store_starts_after_a_write_to_its_log_has_run_out_of_space() {
    for stored_mib in [1, 61] {
        let disk = FaultyDisk::new();
        let server = disk.serve();
        (0..stored_mib)
            .for_each(|_| assert!(put(server.address(), "before", &vec![1; 1 << 20], DEADLINE)));
        disk.faults.break_disk("cramped");
        assert!(!put(server.address(), "refused", &noise(2, 2 << 20), DEADLINE));
        disk.faults.break_disk("");
        eventually("a write", || put(server.address(), "after", &vec![1; 4 << 20], DEADLINE));
        drop(server);
        expect_exit(&run(kvstore(&["check", &disk.path("data")]), b""), 0);
        let server = disk.serve();
        assert_eq!(
            RespClient::connect(&server).query("EXISTS before after; EXISTS refused"),
            ":2; :0"
        );
    }
}
