//! Tests revisions when their sequence lags behind the stored entries, or behind revisions that
//! clients have already received.

use std::{
    collections::{BTreeSet, HashSet},
    process::Command,
    sync::Arc,
};

use kvstore_postgres::{PoolingMode, PostgresConfig, open_postgres};
use kvstore_storage::Store;
use kvstore_testkit::{PostgresOptions, PostgresServer};
use kvstore_types::Outcome;
use tokio::{task::spawn_blocking, time::timeout};

use crate::{
    postgres::pooler,
    postgres_failures::{DEADLINE, cluster, open, put, run},
};

fn database_name(url: &str) -> &str {
    url.rsplit('/').next().expect("a name")
}

/// Writes a key and returns its revision, or 0 if the write was not applied.
async fn write(store: &dyn Store, name: &str) -> u64 {
    let outcome = store.write(put(name, "value")).await.expect("the write succeeds");
    if let Outcome::Applied(applied) = outcome { applied.revision.0 } else { 0 }
}

/// A lagging sequence must not cause writes to existing keys to fail with 503.
#[test]
fn lagging_sequence_neither_rejects_writes_nor_reuses_revisions() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let pooler = spawn_blocking(pooler).await.expect("a task").expect("a pooler");
        let mut pooled = PostgresConfig::from_url(&pooler.url(database_name(&url))).expect("a URL");
        pooled.pooling = Some(PoolingMode::Transaction);
        let nodes =
            [open(&url).await, open(&url).await, open_postgres(pooled).await.expect("a store")];
        let keys: Vec<_> = (0..30).map(|number| format!("key-{number}")).collect();
        for name in &keys {
            write(&*nodes[0], name).await;
        }
        // Imitate the result of logical replication, which copies entries with various revisions
        // but leaves the sequence unused.
        let lag =
            "UPDATE kv SET revision = revision + 1000000000000; ALTER SEQUENCE kv_revision RESTART";
        postgres.sql(database_name(&url), lag).expect("a lagging sequence");
        let highest = postgres.sql(database_name(&url), "SELECT max(revision) FROM kv");
        let highest: u64 = highest.expect("a row").trim().parse().expect("a revision");
        let writes =
            keys.iter().flat_map(|name| nodes.iter().map(move |node| write(&**node, name)));
        let revisions = futures_util::future::join_all(writes).await;
        assert!(revisions.iter().all(|revision| *revision > highest), "{revisions:?}");
        assert_eq!(
            revisions.iter().collect::<HashSet<_>>().len(),
            revisions.len(),
            "a revision was assigned twice: {revisions:?}"
        );
    });
}

/// Keys that were deleted before the copy must not get revisions that they already had.
#[test]
fn revisions_increase_after_copying_only_the_entries_table() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let before = write(&*open(&url).await, "k").await;
        // Imitate the result of `pg_dump -t kv`, or of a COPY into new tables.
        postgres
            .sql(database_name(&url), "DELETE FROM kv_meta; ALTER SEQUENCE kv_revision RESTART")
            .expect("only the entries remain");
        let after = write(&*open(&url).await, "another").await;
        assert!(after > before, "revision {after} was assigned after revision {before}");
    });
}

/// Each of these writes allocates a revision before any of them has checked the sequence.
#[test]
fn concurrent_first_writes_all_exceed_the_revisions_of_an_earlier_database() {
    run(async {
        let postgres = cluster().await;
        let mut earlier = write(&*open(&postgres.create_database().expect("one")).await, "k").await;

        for _ in 0..5 {
            let url = postgres.create_database().expect("a database");
            let nodes = [open(&url).await, open(&url).await];
            assert_eq!(nodes[0].latest_revision().await.expect("a revision").0, 0);

            let keys: Vec<_> = (0..40).map(|number| format!("key-{number}")).collect();
            let writes = keys.iter().zip(nodes.iter().cycle());
            let writes = writes.map(|(name, node)| write(&**node, name));
            let revisions = BTreeSet::from_iter(futures_util::future::join_all(writes).await);

            assert_eq!(revisions.len(), keys.len(), "a revision was assigned twice");
            assert!(revisions.first() > Some(&earlier), "{revisions:?} after {earlier}");
            earlier = *revisions.last().expect("a revision");
        }
    });
}

fn assert_succeeds(command: &mut Command) {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn restore(postgres: &PostgresServer, dump: &std::path::Path, database: &str) {
    assert_succeeds(
        postgres
            .tool("psql")
            .expect("psql")
            .args(["-q", "-v", "ON_ERROR_STOP=1", "-d", database, "-f"])
            .arg(dump),
    );
}

/// If a write reused the ETag of a lost write, an `If-Match` request with the old ETag could
/// overwrite it.
#[test]
fn revisions_are_not_reused_after_a_restore() {
    run(async {
        let postgres = cluster().await;
        let (url, other) = (
            postgres.create_database().expect("a database"),
            postgres.create_database().expect("another"),
        );
        let node = open(&url).await;
        write(&*node, "k").await;
        let dump = tempfile::NamedTempFile::new().expect("a file");
        assert_succeeds(
            postgres
                .tool("pg_dump")
                .expect("pg_dump")
                .args(["--clean", "--if-exists", "-f"])
                .arg(dump.path())
                .arg(database_name(&url)),
        );
        let lost = write(&*node, "k").await;
        restore(&postgres, dump.path(), database_name(&other));
        let elsewhere = write(&*open(&other).await, "k").await;
        assert!(elsewhere > lost, "the copy assigned revision {elsewhere} after revision {lost}");
        // The node keeps running during this restore, which drops and recreates the sequence. The
        // node has only verified the old sequence, so it must notice the replacement.
        restore(&postgres, dump.path(), database_name(&url));
        let in_place = async {
            loop {
                if let Ok(Outcome::Applied(applied)) = node.write(put("k", "value")).await {
                    return applied.revision.0;
                }
                kvstore_testkit::pause().await;
            }
        };
        let in_place = timeout(DEADLINE, in_place).await.expect("writes resume");
        assert!(in_place > lost, "revision {in_place} was assigned after the lost revision {lost}");
    });
}

/// Imitates a server that starts from a disk snapshot, or a standby that is missing the last
/// writes.
#[test]
fn revisions_are_not_reused_after_failover_to_a_lagging_server() {
    run(async {
        let postgres = spawn_blocking(|| {
            Arc::new(PostgresServer::start(PostgresOptions::default()).expect("a cluster"))
        })
        .await
        .expect("a task");
        let url = postgres.create_database().expect("a database");
        write(&*open(&url).await, "k").await;
        let original = Arc::clone(&postgres);
        let copy = spawn_blocking(move || original.copy().expect("a copy")).await.expect("a task");
        let lost = write(&*open(&url).await, "k").await;
        let after = write(&*open(&copy.url(database_name(&url))).await, "k").await;
        // The original server was also restarted, so it skipped revisions too.
        assert!(
            lost > 1_000_000 && after > lost,
            "revision {after} was assigned after the lost revision {lost}"
        );
    });
}

#[test]
fn wrong_clock_gives_different_revisions_that_stay_far_below_2_to_the_53() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let sql = |statement: &str| postgres.sql(database_name(&url), statement).expect("it runs");
    sql("CREATE SEQUENCE kv_revision");

    for time in ["1969-01-01", "1970-01-01 00:00:30", "2200-01-01", "9999-12-31"] {
        let skip = include_str!("../../src/database/sql/skip_revisions.sql")
            .replace("clock_timestamp()", &format!("timestamptz '{time} UTC'"))
            .replace("$1", "0")
            .replace("$2", "true");

        for highest in [1, 1_800_000_000_000_000] {
            let [one, other] = [(); 2].map(|()| {
                sql(&format!("SELECT setval('kv_revision', {highest})"));
                sql(&skip).trim().parse::<u64>().expect("a revision")
            });
            assert!((highest + 1_000_000_000..1 << 52).contains(&one), "{one} in {time}");
            assert_ne!(one, other, "after {highest} in {time}");
        }
    }
}
