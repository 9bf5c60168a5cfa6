//! Tests that plans which were cached for empty tables do not scan them once they are large.

use std::time::Duration;

use kvstore_types::FeedQuery;

use super::reading::{after, end, read_all};
use crate::{
    database::{Database, put_item, write, write_many},
    postgres_failures::run,
};

const CHANGES: usize = 10_000;

#[test]
fn numbering_and_paging_read_only_new_rows() {
    run(async {
        let database = Database::new().await;
        let mut config = database.config();
        config.connections = 1;
        let node = database.node_with(config).await;
        let mut cursor = end(&*node).await;
        database.sql("ALTER TABLE kv_changes SET (autovacuum_enabled = off)");
        database.sql("VACUUM ANALYZE kv_changes, kv_commits");
        // PostgreSQL caches a generic plan after five executions.
        for _ in 0..8 {
            write(&*node, [put_item("k", "v", 0)]).await;
            read_all(&*node, &mut cursor).await;
        }
        write_many(&*node, "many-", CHANGES, 0).await;
        cursor = end(&*node).await;
        for _ in 0..20 {
            write(&*node, [put_item("k", "v", 0)]).await;
            let query = FeedQuery { limit: 1, ..after(cursor) };
            cursor = node.read_changes(query, Duration::ZERO).await.expect("a page").value.next;
        }
        node.shutdown().await.expect("a clean shutdown");
        drop(node);
        // A session's reads appear in the statistics only after the session has closed.
        let is_idle =
            "SELECT count(*) = 1 FROM pg_stat_activity WHERE datname = current_database()";
        database.wait_until(is_idle).await;
        let read = database.sql(
            "SELECT seq_tup_read + (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE \
             relname = 'kv_changes') FROM pg_stat_user_tables WHERE relname = 'kv_changes'",
        );
        let read: usize = read.parse().expect("a number");
        assert!((CHANGES..CHANGES * 2).contains(&read), "{read} rows were read");
    });
}

/// A nested loop over the old and the new rows would take quadratic time.
#[test]
fn trigger_joins_old_and_new_rows_without_a_nested_loop() {
    run(async {
        let database = Database::on_new_server();
        let node = database.node().await;
        write(&*node, [put_item("k", "v", 5)]).await;
        database.sql(
            "LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0; SET \
             auto_explain.log_nested_statements = on; UPDATE kv SET value = NULL, prior = revision",
        );
        let log = std::fs::read_to_string(database.server.log()).expect("the server's log");
        assert!(log.contains("Named Tuplestore Scan") && log.contains(" Join"), "{log}");
        assert!(!log.contains("Nested Loop"), "{log}");
    });
}
