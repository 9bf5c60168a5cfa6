//! Tests that requests are retried after a lock timeout if background work holds a lock that they
//! need. A session stands in for a sweeper or for another node that is slow to commit.

use std::time::Duration;

use kvstore_storage::{FenceOperation, NodeId, StoreError};
use kvstore_types::{Consistency, KeyRange, RangeQuery, RestoreOutcome, Revision};

use crate::{
    database::{Database, put_item, write},
    postgres_failures::{key, run, value},
    postgres_sweeper::try_restore,
};

const LOCK_ROWS: &str = "SELECT FROM kv FOR UPDATE";

/// Runs `request` while a session holds `lock`, and releases the lock once the request has begun to
/// wait for the second time.
async fn while_locked<T>(
    database: &Database,
    lock: &str,
    request: impl Future<Output = Result<T, StoreError>>,
) -> T {
    let (holder, watcher) = (database.session().await, database.session().await);
    holder.batch_execute(&format!("BEGIN; {lock}")).await.expect("the lock is acquired");
    let release = async {
        let waits = "SELECT query_start::text FROM pg_stat_activity WHERE datname = \
            current_database() AND backend_type = 'client backend' AND wait_event_type = 'Lock'";
        let mut starts = std::collections::HashSet::<String>::new();
        while starts.len() < 2 {
            let rows = watcher.query(waits, &[]).await.expect("the query succeeds");
            starts.extend(rows.iter().map(|row| row.get::<_, String>(0)));
            kvstore_testkit::pause().await;
        }
        holder.batch_execute("ROLLBACK").await.expect("the lock is released");
        std::future::pending().await
    };
    tokio::select! {
        result = request => result.expect("the request succeeds"),
        never = release => never,
    }
}

#[test]
fn reads_of_expired_keys_wait_for_a_slow_sweep() {
    let check = async |is_pooled: bool, is_distributed: bool| {
        let database = Database::new().await;
        write(&*database.node().await, [put_item("due", "v", 1)]).await;
        if is_distributed {
            database.sql(kvstore_testkit::FAKE_CITUS_CATALOG);
        }
        let config = if is_pooled { database.pooled_config() } else { database.config() };
        let node = database.node_with(config).await;
        database.clock.advance(Duration::from_secs(2));
        let (all, keys) = (RangeQuery::of(KeyRange::all()), [key("due")]);
        let page = node.read_range(&all, Consistency::Linearizable);
        let page = while_locked(&database, LOCK_ROWS, page).await.value;
        assert!(page.entries.is_empty() && page.next.is_none(), "{page:?}");
        let many = node.read_many(&keys, Consistency::Linearizable);
        assert_eq!(while_locked(&database, LOCK_ROWS, many).await.value, [None]);
        assert_eq!(while_locked(&database, LOCK_ROWS, value(&*node, "due")).await, None);
    };
    run(async {
        check(true, false).await;
        check(false, true).await;
    });
}

#[test]
fn read_waits_for_another_node_that_saves_the_time() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        write(&*node, [put_item("due", "v", 1)]).await;
        database.clock.advance(Duration::from_secs(2));
        let save = "INSERT INTO kv_meta VALUES ('store_time', 1)";
        assert_eq!(while_locked(&database, save, value(&*node, "due")).await, None);
    });
}

#[test]
fn new_cursor_waits_for_another_node_that_numbers_commits() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        while_locked(&database, "SELECT kv_advance()", node.changes_end()).await;
    });
}

#[test]
fn restore_waits_for_a_slow_sweep() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let restore = try_restore(&*node, Revision(0), "k");
        let outcome = while_locked(&database, "LOCK TABLE kv IN ROW EXCLUSIVE MODE", restore).await;
        assert!(matches!(outcome, RestoreOutcome::Restored { .. }), "{outcome:?}");
    });
}

#[test]
fn fence_operation_waits_for_another_node() {
    run(async {
        let database = Database::new().await;
        let node = kvstore_postgres::open_postgres(database.config()).await.expect("a store");
        let close = node.fence(NodeId(1), &FenceOperation::Close);
        let fence = while_locked(&database, "SELECT FROM kv_fence FOR UPDATE", close).await;
        assert_eq!(fence.nodes.len(), 1);
    });
}
