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
    at_that_time::AtThatTime,
    entries::{assert_whole, exported, last_write, parsed},
    kept,
    requests::are_answered_as,
};
use crate::support::running::{expect_exit, kvstore, run};

/// The first schema whose database was kept.
const FIRST_SCHEMA: u32 = 2;
/// After the last write. What was to expire at once has done so.
const LATER_SECONDS: u64 = 3;

/// The kept sets whose names begin so.
pub(super) fn sets(kind: &str) -> Vec<String> {
    let names = fs::read_dir(kept("stored"))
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
    let files = fs::read_dir(kept("stored").join(set))
        .expect("a set")
        .map(|entry| entry.expect("an entry").path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "zst")).collect()
}

pub(super) fn embedded(data_dir: &Path, clock: Arc<dyn Clock>) -> Result<Arc<dyn Store>, String> {
    open_embedded(&EmbeddedConfig::new(data_dir), clock).map_err(|error| error.to_string())
}

/// Asserts that a store has these entries, also after all repeats of its idempotent writes.
#[track_caller]
fn is_whole<O: Future<Output = Arc<dyn Store>>>(
    set: &str,
    entries: &Path,
    open: impl FnOnce(Arc<dyn Clock>) -> O,
) {
    serve_whole(set, entries, open).stop();
}

/// The same, and leaves the server running.
#[track_caller]
pub(super) fn serve_whole<O: Future<Output = Arc<dyn Store>>>(
    set: &str,
    entries: &Path,
    open: impl FnOnce(Arc<dyn Clock>) -> O,
) -> AtThatTime {
    let were = parsed(&fs::read_to_string(entries).expect("the entries of the set"));
    let now =
        Timestamp::from_micros(last_write(&were).as_microsecond()).plus_seconds(LATER_SECONDS);
    let server = AtThatTime::serve(now, open);
    assert_whole(set, &were, &exported(&server.url));
    are_answered_as(&format!("stored/{set}/repeats.ndjson"), &server.url);
    assert_whole(set, &were, &exported(&server.url));
    server
}

#[test]
fn data_directories_and_backups_of_all_formats_open_whole() {
    for set in sets("format-") {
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
            is_whole(
                &set,
                &entries,
                |clock| async move { embedded(&data, clock).expect("a store") },
            );
        }
    }
}

#[test]
fn archives_of_all_versions_restore_whole() {
    for set in sets("archive-") {
        let (folder, dir) = (kept("stored").join(&set), TempDir::new().expect("a directory"));
        archive::unpack(&folder.join("place.tar.zst"), dir.path());
        let path = |name: &str| dir.path().join(name).to_str().expect("UTF-8").to_owned();
        expect_exit(&run(kvstore(&["check", &path("place")]), b""), 0);
        let earlier = fs::read_to_string(folder.join("single.txt")).expect("a time");
        for (name, at) in [("cluster", &[][..]), ("single", &["--at", earlier.trim()])] {
            let data = path(name);
            expect_exit(
                &run(
                    kvstore(&[&["restore", &path("place"), "--data-dir", &data], at].concat()),
                    b"",
                ),
                0,
            );
            is_whole(&set, &folder.join(format!("{name}.ndjson")), |clock| async move {
                embedded(Path::new(&data), clock).expect("a store")
            });
        }
    }
}

#[test]
fn databases_of_all_schemas_open_whole() {
    let postgres = Postgres::shared().expect("a cluster");
    for set in sets("postgres-") {
        let folder = kept("stored").join(&set);
        let url = postgres.database().expect("a database");
        let dump = String::from_utf8(archive::read(&folder.join("dump.sql.zst"))).expect("SQL");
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
        is_whole(&set, &folder.join("entries.ndjson"), |clock| async move {
            let store = open_postgres_at(PostgresConfig::from_url(&url).expect("a URL"), clock)
                .await
                .expect("a store");
            store as Arc<dyn Store>
        });
    }
}

/// What is stored in a format must open for as long as there are versions: that needs something that was stored in it.
#[test]
fn every_format_has_its_set() {
    let migrations = fs::read_dir(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../postgres/src/database/migrations"),
    )
    .expect("migrations");
    let newest = u32::try_from(migrations.count()).expect("a few");
    let formats = (1..=DATA_FORMAT).map(|format| format!("format-{format}"));
    let wanted = formats.chain((FIRST_SCHEMA..=newest).map(|schema| format!("postgres-{schema}")));
    let wanted = wanted.chain([format!("archive-{}", env!("CARGO_PKG_VERSION"))]);
    let missing: Vec<_> = wanted.filter(|set| !kept("stored").join(set).is_dir()).collect();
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
