//! Tests that the sweeper handles any backlog, and how sweeping affects later restores.

use std::{sync::Arc, time::Duration};

use kvstore_conformance::START;
use kvstore_storage::{Store, StoreError};
use kvstore_types::{Header, RestoreBatch, RestoreItem, RestoreOutcome, Revision};

use crate::{
    database::{Database, ONLY_AT_STARTUP, delete_item, put_item, write, write_many},
    postgres_failures::{key, run},
};

#[test]
fn one_round_reclaims_the_whole_backlog() {
    run(async {
        for is_distributed in [false, true] {
            let database = Database::new().await;
            let node = database.node().await;
            // The first cursor begins the feed's history, which discards all earlier changes.
            node.changes_end().await.expect("a cursor");
            write_many(&*node, "expiring-", 9_500, 1).await;
            write(&*node, [put_item("lasting", "v", 3_600)]).await;
            database.sql(
                "INSERT INTO kv_requests SELECT number, '', 1, 0 FROM generate_series(1, 12000) AS \
                 number",
            );
            if is_distributed {
                database.sql(kvstore_testkit::FAKE_CITUS_CATALOG);
            }
            database.clock.advance(Duration::from_secs(10));
            let sweeping = database.maintaining_node(ONLY_AT_STARTUP).await;
            database.wait_until("SELECT count(*) = 1 FROM kv WHERE value IS NOT NULL").await;
            database.wait_until("SELECT count(*) = 0 FROM kv_requests").await;
            drop(sweeping);
            assert_eq!(database.sql("SELECT count(*) FROM kv"), "9501", "tombstones are kept");
            let expiries = database.sql("SELECT count(*) FROM kv_changes WHERE kind = 'e'");
            assert_eq!(expiries, if is_distributed { "0" } else { "9500" });

            database.clock.advance(Duration::from_secs(120));
            let _sweeping = database.maintaining_node(ONLY_AT_STARTUP).await;
            database.wait_until("SELECT count(*) = 1 FROM kv").await;
        }
    });
}

async fn restore(node: &dyn Store, expected: Revision, name: &str) -> RestoreOutcome {
    try_restore(node, expected, name).await.expect("an outcome")
}

pub(crate) async fn try_restore(
    node: &dyn Store,
    expected: Revision,
    name: &str,
) -> Result<RestoreOutcome, StoreError> {
    let header = Header {
        version: 1,
        revision: Revision(1),
        created_at: START,
        updated_at: START,
        expires_at: None,
        value_len: 1,
    };
    let items = vec![RestoreItem { key: key(name), header, value: "v".into() }];
    let batch = RestoreBatch::new(expected, items).expect("a batch");
    node.restore(Arc::new(batch)).await
}

#[test]
fn store_that_never_held_an_entry_accepts_a_restore() {
    run(async {
        let node = Database::new().await.node().await;
        for _ in 0..3 {
            assert_eq!(write(&*node, [delete_item("missing")]).await, None);
        }
        let applied = node.latest_revision().await.expect("the last allocated revision");
        assert_eq!(restore(&*node, Revision(0), "a").await, RestoreOutcome::Restored { applied });
        assert_eq!(
            restore(&*node, Revision(0), "b").await,
            RestoreOutcome::RevisionMismatch { applied }
        );
        assert_eq!(restore(&*node, applied, "b").await, RestoreOutcome::Restored { applied });
    });
}

/// Clients may still hold the revisions of the removed entries.
#[test]
fn store_that_was_emptied_rejects_a_restore() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        write(&*node, [put_item("k", "v", 0)]).await;
        let applied = write(&*node, [delete_item("k")]).await.expect("the key is deleted");
        database.clock.advance(Duration::from_secs(3_600));
        let _sweeping = database.maintaining_node(ONLY_AT_STARTUP).await;
        database.wait_until("SELECT count(*) = 0 FROM kv").await;
        assert_eq!(
            restore(&*node, Revision(0), "k").await,
            RestoreOutcome::RevisionMismatch { applied }
        );
    });
}
