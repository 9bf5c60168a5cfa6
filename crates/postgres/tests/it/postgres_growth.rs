//! Tests that no statement becomes expensive after its table has outgrown the statistics and the
//! cached plans. Each case runs every kind of statement on small tables, fills the tables, and then
//! counts the pages that the same statements read.

use std::{sync::Arc, time::Duration};

use kvstore_conformance::START;
use kvstore_postgres::{PoolingMode, distribute_postgres, open_postgres_with_clock};
use kvstore_storage::{ManualClock, SnapshotKind, Store, TimeLimits};
use kvstore_testkit::{CitusCluster, PgBouncer, PoolMode, PostgresOptions, PostgresServer};
use kvstore_types::{
    Consistency, Edit, Expiry, FeedQuery, IdempotencyKey, Item, KeyRange, Mutation, Patch,
    Projection, RangeQuery, WriteBatch,
};
use tokio::task::block_in_place;

use crate::{
    database::{config_for, put_item, write},
    postgres_failures::{key, run},
};

/// The primary key of a table with this many rows has several times `PAGES_MAX` pages, even on each
/// of two workers.
const ROWS: usize = 60_000;
const PAGES_MAX: usize = 60;
/// PostgreSQL caches a generic plan after five executions.
const WARM_UP_ROUNDS: usize = 7;

/// The ways in which statistics can describe a small table.
const HISTORIES: [&[&str]; 4] = [
    &[],
    &["TRUNCATE kv, kv_requests", "VACUUM ANALYZE"],
    &[
        "INSERT INTO kv SELECT 'early' || n, 'v', 1, 1, 1, 0, 1, 1 FROM generate_series(1, 100) n",
        "ANALYZE",
    ],
    // The statistics then say that the table's pages contain no rows.
    &[
        "INSERT INTO kv SELECT 'early' || n, 'v', 1, 1, 1, 0, 1, 1 FROM generate_series(1, 300) n",
        "DELETE FROM kv",
        "DELETE FROM kv_requests",
        "ANALYZE",
    ],
];

/// Delays the end of a trim of the change log while another session holds advisory lock 1. A trigger
/// for the statement fires even if the trim deletes nothing.
const CREATE_TRIM_DELAY: &str = "
    CREATE FUNCTION delay_trim() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF NOT pg_try_advisory_xact_lock_shared(1) THEN PERFORM pg_sleep(0.3); END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER delay_trim AFTER DELETE ON kv_commits EXECUTE FUNCTION delay_trim()";

/// Keeps its transaction open until a trim is delayed, so that the trim outlasts the transaction.
const OVERLAP_WITH_TRIM: &str = "
    SET LOCAL statement_timeout = '60s';
    DO $$ BEGIN
        PERFORM pg_advisory_xact_lock(1);
        WHILE NOT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep') LOOP
            PERFORM pg_sleep(0.005), pg_stat_clear_snapshot();
        END LOOP;
    END $$";

fn options() -> PostgresOptions {
    PostgresOptions::with_settings(&[
        ("shared_preload_libraries", "pg_stat_statements"),
        ("pg_stat_statements.track", "all"),
        ("autovacuum", "off"),
        ("citus.shard_count", "2"),
    ])
}

/// A node with one connection, whose plans therefore serve all of its statements.
struct Case<'a> {
    node: Arc<dyn Store>,
    clock: Arc<ManualClock>,
    server: &'a PostgresServer,
    database: &'a str,
}

impl<'a> Case<'a> {
    async fn open(
        server: &'a PostgresServer,
        database: &'a str,
        url: &str,
        pooling: PoolingMode,
    ) -> Self {
        let mut config = config_for(url);
        config.connections = 1;
        config.pooling = Some(pooling);
        config.reclaim_every = Some(Duration::from_millis(20));
        config.time_limits = TimeLimits::LONG;

        let clock = Arc::new(ManualClock::at(START));
        let node = open_postgres_with_clock(config, clock.clone()).await.expect("a store");
        Self { node, clock, server, database }
    }

    fn sql(&self, sql: &str) -> String {
        block_in_place(|| self.server.sql(self.database, sql)).expect(sql)
    }

    fn has_change_feed(&self) -> bool {
        self.node.check_change_feed().is_ok()
    }

    /// Returns the statements that read too many pages on any of these servers.
    async fn expensive_statements(self, history: &[&str], servers: &[&PostgresServer]) -> String {
        // A new trigger discards the cached plans, so it must precede the history.
        if self.has_change_feed() {
            self.sql(CREATE_TRIM_DELAY);
        }
        self.use_every_statement().await;
        for sql in history {
            self.sql(sql);
        }
        for _ in 0..WARM_UP_ROUNDS {
            self.use_every_statement().await;
        }

        self.fill_tables().await;

        // A background statement that overlaps the filling steps over all of its uncommitted rows,
        // and PostgreSQL counts a statement when it ends. The probe needs the node's only
        // connection, so such a statement ends before the counters are reset.
        self.node.probe().await.expect("a response");

        let on_each = |sql: &str| -> String {
            let results = servers.iter().map(|server| server.sql(self.database, sql).expect(sql));
            block_in_place(|| results.collect())
        };
        on_each("SELECT pg_stat_statements_reset()");
        self.use_every_statement().await;
        self.node.shutdown().await.expect("a clean shutdown");

        // Only the sum of the idempotency records' sizes must read a whole table. The other
        // exceptions are queries of the system catalogs, and those of `wait_until_empty`.
        on_each(&format!(
            "SELECT (shared_blks_hit + shared_blks_read) / calls, query FROM pg_stat_statements \
             WHERE shared_blks_hit + shared_blks_read > {PAGES_MAX} * calls \
             AND query ~ '\\mkv(_\\w+)?\\M' \
             AND query !~ 'octet_length\\(record|pg_total_relation_size|polcmd|is_sequence|AS waiting'"
        ))
    }

    async fn fill_tables(&self) {
        let (late, rows) = (START.plus_seconds(1 << 30).as_micros(), ROWS);
        self.sql(&format!(
            "INSERT INTO kv SELECT 'filler' || md5(n::text), 'v', 1, 1, 1, 0, 1, 1, {late} + n \
             FROM generate_series(1, {rows}) n; \
             INSERT INTO kv_requests SELECT md5(n::text), '', {late} + n, 0 \
             FROM generate_series(1, {rows}) n"
        ));

        if self.has_change_feed() {
            self.node.changes_end().await.expect("the new changes get their position");
            self.sql(&format!(
                "INSERT INTO kv_commits (position, total_bytes, snapshot) \
                 SELECT position + n, total_bytes, snapshot FROM generate_series(1, {rows}) n, \
                 (SELECT * FROM kv_commits ORDER BY position DESC LIMIT 1) AS last; \
                 {OVERLAP_WITH_TRIM}"
            ));
        }
    }

    async fn use_every_statement(&self) {
        let node = &*self.node;
        let cursor = node.changes_end().await.ok();

        self.write_in_every_way().await;
        self.read_in_every_way().await;
        if let Some(after) = cursor {
            let projection = Projection::Full;
            let query = FeedQuery { after, prefix: "".into(), limit: 10, projection };
            node.read_changes(query, Duration::ZERO).await.expect("a page");
        }

        // The sweeper turns an entry into a tombstone, removes that, and removes an old record.
        self.clock.advance(Duration::from_secs(2));
        let expired = [key("expiring")];
        node.read_many(&expired, Consistency::Linearizable).await.expect("a confirmed expiry");
        self.wait_until_empty(
            "SELECT 1 AS waiting FROM kv WHERE key = 'expiring' AND value IS NOT NULL",
        )
        .await;
        self.clock.advance(Duration::from_secs(25 * 3_600));
        self.wait_until_empty("SELECT 1 AS waiting FROM kv WHERE key = 'expiring'").await;
        self.wait_until_empty("SELECT 1 AS waiting FROM kv_requests WHERE key = 'request'").await;
    }

    async fn write_in_every_way(&self) {
        let large = "v".repeat(5_000);
        let items =
            [put_item("count", "1", 0), put_item("large", &large, 0), put_item("expiring", "v", 1)];
        write(&*self.node, items).await;

        let patch = Patch { edit: Edit::Increment(1), expiry: Expiry::Keep, value_bytes_max: 99 };
        let item = Item { key: key("count"), mutation: Mutation::Patch(patch), condition: None };
        let batch = WriteBatch::one(item, Some(IdempotencyKey::new("request").expect("a key")));
        self.node.write(Arc::new(batch)).await.expect("an increment");
    }

    async fn read_in_every_way(&self) {
        let (node, consistency) = (&*self.node, Consistency::Linearizable);
        let keys = [key("count"), key("large")];
        node.read(&keys[0], Projection::Full, consistency).await.expect("an entry");
        node.read_many(&keys, consistency).await.expect("entries");

        for range in [KeyRange::all(), KeyRange::prefix("filler"), KeyRange::prefix("l")] {
            for (reverse, projection) in [(false, Projection::Full), (true, Projection::Header)] {
                let query =
                    RangeQuery { limit: 5, reverse, projection, ..RangeQuery::of(range.clone()) };
                node.read_range(&query, consistency).await.expect("a page");
                if let Some(snapshot) =
                    node.snapshot(SnapshotKind::Brief).await.expect("a snapshot")
                {
                    snapshot.read_range(&query).await.expect("a page");
                }
            }
        }
    }

    async fn wait_until_empty(&self, query: &str) {
        let sql = format!("SET enable_seqscan = off; {query}");
        kvstore_testkit::until(query, async || self.sql(&sql).is_empty()).await;
    }
}

fn check_histories(pooling: PoolingMode) {
    let server = PostgresServer::start(options()).expect("a server");
    let pooler = PgBouncer::start(server.port(), PoolMode::Transaction, 2).expect("a pooler");

    let mut expensive = String::new();
    for (number, history) in HISTORIES.into_iter().enumerate() {
        let database = &format!("history_{number}");
        server.sql("postgres", &format!("CREATE DATABASE {database}")).expect("a database");
        server.sql(database, "CREATE EXTENSION pg_stat_statements").expect("the extension");
        let url = match pooling {
            PoolingMode::Session => server.url(database),
            PoolingMode::Transaction => pooler.url(database),
        };

        run(async {
            let case = Case::open(&server, database, &url, pooling).await;
            let found = case.expensive_statements(history, &[&server]).await;
            expensive.extend((!found.is_empty()).then(|| format!("\n{database}:\n{found}")));
        });
    }
    assert!(expensive.is_empty(), "{expensive}");
}

#[test]
fn statements_stay_cheap_in_a_session() {
    check_histories(PoolingMode::Session);
}

#[test]
fn statements_stay_cheap_behind_a_transaction_pooler() {
    check_histories(PoolingMode::Transaction);
}

#[test]
#[ignore = "needs Citus"]
fn statements_stay_cheap_on_citus() {
    let mut expensive = String::new();
    for (number, history) in HISTORIES.into_iter().enumerate() {
        let citus = CitusCluster::start(2, &options()).expect("a cluster");
        citus.sql("CREATE EXTENSION pg_stat_statements").expect("the extension");

        run(async {
            distribute_postgres(config_for(&citus.url())).await.expect("a distributed table");
            let url = citus.url();
            let case = Case::open(&citus.coordinator, "postgres", &url, PoolingMode::Session).await;
            let found = case.expensive_statements(history, &Vec::from_iter(citus.servers())).await;
            expensive.extend((!found.is_empty()).then(|| format!("\nhistory {number}:\n{found}")));
        });
    }
    assert!(expensive.is_empty(), "{expensive}");
}
