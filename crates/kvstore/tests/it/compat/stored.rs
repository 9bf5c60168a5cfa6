//! What earlier versions stored. Each set was made by the last version that wrote its format, and is never changed:
//!
//! ```text
//! stored/format-N/    a data directory that was `stopped`, one that was `killed`, a `backup` of the first; their entries
//! stored/archive-V/   the `place` of an archive by version V; its entries at the end (`cluster`), and at an earlier time (`single`)
//! stored/postgres-N/  a `dump` of a database, with its entries
//! repeats.ndjson      the repeats of writes under idempotency keys
//! ```

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use kvstore_embedded::{DATA_FORMAT, EmbeddedConfig, open_embedded};
use kvstore_postgres::{PostgresConfig, open_postgres_at};
use kvstore_storage::{Clock, Store};
use kvstore_testkit::Postgres;
use kvstore_types::{Timestamp, backup};
use tempfile::TempDir;

use super::{
    archive,
    entries::{assert_entries_unchanged, exported, last_write, parse_entries},
    fixture_path,
    frozen_clock_server::FrozenClockServer,
    requests::assert_responses_match,
};
use crate::support::running::{expect_exit, kvstore, run};

/// The first schema whose database was kept.
const FIRST_SCHEMA: u32 = 2;
/// After the last write. What was to expire at once has done so.
const SECONDS_AFTER_LAST_WRITE: u64 = 3;

/// The kept sets whose names begin so.
pub(super) fn data_sets(kind: &str) -> Vec<String> {
    let names = fs::read_dir(fixture_path("stored"))
        .expect("kept sets")
        .map(|entry| entry.expect("an entry").file_name());
    let mut names: Vec<_> = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.starts_with(kind))
        .collect();
    names.sort();
    assert!(!names.is_empty(), "no set begins with {kind}");
    names
}

/// The archives of a set.
fn archives(set: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(fixture_path("stored").join(set))
        .expect("a set")
        .map(|entry| entry.expect("an entry").path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "zst")).collect()
}

pub(super) fn embedded(data_dir: &Path, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, String> {
    open_embedded(&EmbeddedConfig::new(data_dir), clock).map_err(|error| error.to_string())
}

/// Asserts that a store has these entries, also after all repeats of its idempotent writes.
#[track_caller]
fn assert_intact<O: Future<Output = Arc<dyn Store>>>(
    set: &str,
    entries: &Path,
    open: impl FnOnce(Arc<dyn Clock>) -> O,
) {
    serve_and_assert_intact(set, entries, open).stop();
}

/// The same, and leaves the server running.
#[track_caller]
pub(super) fn serve_and_assert_intact<O: Future<Output = Arc<dyn Store>>>(
    set: &str,
    entries: &Path,
    open: impl FnOnce(Arc<dyn Clock>) -> O,
) -> FrozenClockServer {
    let expected = parse_entries(&fs::read_to_string(entries).expect("the entries of the set"));
    let now = Timestamp::from_micros(last_write(&expected).as_microsecond())
        .plus_seconds(SECONDS_AFTER_LAST_WRITE);
    let server = FrozenClockServer::serve(now, open);
    assert_entries_unchanged(set, &expected, &exported(&server.url));
    assert_responses_match(&format!("stored/{set}/repeats.ndjson"), &server.url);
    assert_entries_unchanged(set, &expected, &exported(&server.url));
    server
}

#[test]
fn data_directories_and_backups_of_all_formats_open_intact() {
    for set in data_sets("format-") {
        let archives = archives(&set);
        assert!(archives.len() >= 3, "{set} is not whole: {archives:?}");
        for archive in archives {
            let name = archive
                .file_name()
                .and_then(|name| name.to_str()?.strip_suffix(".tar.zst"))
                .expect("a name")
                .to_owned();
            let dir = TempDir::new().expect("a directory");
            archive::unpack(&archive, dir.path());
            let mut data = dir.path().join(&name);
            let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
            expect_exit(&run(kvstore(&["check", &path(&data)]), b""), 0);
            if name == "backup" {
                let restored = dir.path().join("restored");
                expect_exit(
                    &run(kvstore(&["restore", &path(&data), "--data-dir", &path(&restored)]), b""),
                    0,
                );
                data = restored;
            }
            let entries = archive.with_file_name(if name == "backup" {
                "stopped.ndjson".into()
            } else {
                format!("{name}.ndjson")
            });
            assert_intact(&set, &entries, |clock| async move {
                embedded(&data, clock).expect("a store")
            });
        }
    }
}

#[test]
fn archives_of_all_versions_restore_intact() {
    for set in data_sets("archive-") {
        let (set_dir, dir) =
            (fixture_path("stored").join(&set), TempDir::new().expect("a directory"));
        archive::unpack(&set_dir.join("place.tar.zst"), dir.path());
        let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
        expect_exit(&run(kvstore(&["check", &path("place")]), b""), 0);
        let earlier = fs::read_to_string(set_dir.join("single.txt")).expect("a time");
        for (name, restore_flags) in [("cluster", &[][..]), ("single", &["--at", earlier.trim()])] {
            let data = path(name);
            expect_exit(
                &run(
                    kvstore(
                        &[&["restore", &path("place"), "--data-dir", &data], restore_flags]
                            .concat(),
                    ),
                    b"",
                ),
                0,
            );
            assert_intact(&set, &set_dir.join(format!("{name}.ndjson")), |clock| async move {
                embedded(Path::new(&data), clock).expect("a store")
            });
        }
    }
}

#[test]
fn databases_of_all_schemas_open_intact() {
    let postgres = Postgres::shared().expect("a cluster");
    for set in data_sets("postgres-") {
        let set_dir = fixture_path("stored").join(&set);
        let url = postgres.database().expect("a database");
        let dump = String::from_utf8(archive::read(&set_dir.join("dump.sql.zst"))).expect("SQL");
        let file = TempDir::new().expect("a directory");
        let path = file.path().join("dump.sql");
        // An older psql does not know these.
        let lines = dump
            .lines()
            .filter(|line| !line.starts_with("\\restrict") && !line.starts_with("\\unrestrict"));
        fs::write(&path, lines.collect::<Vec<_>>().join("\n")).expect("a file");
        let mut psql = postgres.tool("psql").expect("PostgreSQL is installed");
        psql.args(["-X", "-q", "-v", "ON_ERROR_STOP=1", "-o", "/dev/null", "-d"])
            .arg(&url)
            .arg("-f")
            .arg(&path);
        expect_exit(&run(psql, b""), 0);
        assert_intact(&set, &set_dir.join("entries.ndjson"), |clock| async move {
            let store = open_postgres_at(PostgresConfig::from_url(&url).expect("a URL"), clock)
                .await
                .expect("a store");
            store as Arc<dyn Store>
        });
    }
}

/// What is stored in a format must open for as long as there are versions: that needs something that was stored in it.
#[test]
fn every_format_has_a_data_set() {
    let migrations = fs::read_dir(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../postgres/src/database/migrations"),
    )
    .expect("migrations");
    let newest = u32::try_from(migrations.count()).expect("a few");
    let formats = (1..=DATA_FORMAT).map(|format| format!("format-{format}"));
    let required =
        formats.chain((FIRST_SCHEMA..=newest).map(|schema| format!("postgres-{schema}")));
    let required = required.chain([format!("archive-{}", env!("CARGO_PKG_VERSION"))]);
    let missing: Vec<_> =
        required.filter(|set| !fixture_path("stored").join(set).is_dir()).collect();
    assert!(
        missing.is_empty(),
        "`cargo test -p kvstore --test it compat::keep -- --ignored` makes the set of a new format: {missing:?}"
    );
    // The `kvstore backup` of an older version then says that a newer one is needed, and not that the data is damaged.
    const {
        assert!(
            DATA_FORMAT == 2 || backup::FORMAT == DATA_FORMAT,
            "the list of a backup has the format of the data"
        )
    }
}
