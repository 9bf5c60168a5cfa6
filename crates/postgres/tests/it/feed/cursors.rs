//! Tests which cursors stay valid after table rewrites, restores, failovers and trimming, and that
//! all other cursors are rejected.

use std::{process::Command, sync::Arc, time::Duration};

use kvstore_storage::StoreError;
use kvstore_types::{FeedCursor, FeedQuery};
use tokio::task::block_in_place;

use super::reading::{after, end, insert_sql, is_purged, read_all};
use crate::{
    database::{Database, ONLY_AT_STARTUP, config_for, put_item, write, write_many},
    postgres_failures::{DEADLINE, run},
};

fn assert_succeeds(command: &mut Command) {
    let output = block_in_place(|| command.output()).expect("the command starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn cursor_of_another_store_or_from_the_future_is_rejected() {
    run(async {
        let (node, other) =
            (Database::new().await.node().await, Database::new().await.node().await);
        let (own, foreign) = (end(&*node).await, end(&*other).await);
        assert_eq!(own.record, foreign.record);
        let at = |record| FeedCursor { record, ..own };
        let within = FeedCursor { changes: 1, ..own };
        for cursor in [foreign, FeedCursor::default(), at(own.record + 1), at(u64::MAX), within] {
            assert!(is_purged(&*node, cursor).await, "{cursor}");
        }
        assert!(!is_purged(&*node, own).await);
    });
}

#[test]
fn rewriting_the_tables_keeps_cursors() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let mut cursor = end(&*node).await;
        for command in ["VACUUM FREEZE", "VACUUM FULL", "CLUSTER kv_commits USING kv_commits_pkey"]
        {
            write(&*node, [put_item("numbered", "1", 0)]).await;
            end(&*node).await;
            write(&*node, [put_item("unnumbered", "2", 0)]).await;
            database.sql(command);
            assert_eq!(read_all(&*node, &mut cursor).await, ["numbered=1", "unnumbered=2"]);
        }
    });
}

/// The log in the dump contains transaction IDs that the new server issues again, so its old rows
/// could be mistaken for the changes of new transactions.
#[test]
fn restored_dump_rejects_old_cursors_and_delivers_no_old_rows() {
    run(async {
        let (original, restored) = (Database::on_new_server(), Database::on_new_server());
        let node = original.node().await;
        let start = end(&*node).await;
        for number in 0..200 {
            write(&*node, [put_item("old", &number.to_string(), 0)]).await;
        }
        let last = end(&*node).await;
        let dump = tempfile::NamedTempFile::new().expect("a file");
        let mut pg_dump = original.server.tool("pg_dump").expect("pg_dump");
        assert_succeeds(pg_dump.arg("-f").arg(dump.path()).arg(&original.name));
        let mut psql = restored.server.tool("psql").expect("psql");
        psql.args(["-q", "-v", "ON_ERROR_STOP=1", "-d", &restored.name, "-f"]);
        assert_succeeds(psql.arg(dump.path()));

        let node = restored.node().await;
        // A waiting read queries the tables before the node has numbered any commit. The old cursor
        // must be rejected even then.
        let first = node.read_changes(after(start), DEADLINE).await;
        assert!(matches!(first, Err(StoreError::Purged)), "{first:?}");
        let mut cursor = end(&*node).await;
        let mut expected = Vec::new();
        for number in 0..250 {
            write(&*node, [put_item("new", &number.to_string(), 0)]).await;
            expected.push(format!("new={number}"));
        }
        assert_eq!(read_all(&*node, &mut cursor).await, expected);
        assert!(is_purged(&*node, start).await && is_purged(&*node, last).await);
    });
}

/// The copy stands in for a standby that is promoted without the latest commits.
#[test]
fn failover_that_loses_commits_rejects_only_the_cursors_that_saw_them() {
    run(async {
        let database = Database::on_new_server();
        let node = database.node().await;
        let mut early = end(&*node).await;
        write(&*node, [put_item("kept", "1", 0)]).await;
        let kept = end(&*node).await;
        let standby = block_in_place(|| database.server.copy()).expect("a copy");

        let node = database.node().await;
        let two_batches = |first, second| format!("{}; {}", insert_sql(first), insert_sql(second));
        database.sql(&two_batches("lost-1", "lost-2"));
        let one = FeedQuery { limit: 1, ..after(kept) };
        let within = node.read_changes(one, Duration::ZERO).await.expect("a page").value.next;
        let lost = end(&*node).await;
        assert_eq!((within.record, lost.record), (kept.record, kept.record + 1));
        assert_eq!(read_all(&*node, &mut { within }).await, ["lost-2=sql"]);

        let promoted = database.node_with(config_for(&standby.url(&database.name))).await;
        standby.sql(&database.name, &two_batches("new-1", "new-2")).expect("a commit");
        write(&*promoted, [put_item("new-3", "3", 0)]).await;
        assert!(end(&*promoted).await.record > lost.record);
        assert!(is_purged(&*promoted, lost).await && is_purged(&*promoted, within).await);
        let events = read_all(&*promoted, &mut early).await;
        assert_eq!(events, ["kept=1", "new-1=sql", "new-2=sql", "new-3=3"]);
    });
}

#[test]
fn trimming_by_age_keeps_the_cursor_of_an_idle_reader() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let start = end(&*node).await;
        for value in ["1", "2", "3"] {
            write(&*node, [put_item("k", value, 0)]).await;
        }
        end(&*node).await;
        // Make the commits two days old. Also set `numbered_by` to this transaction, so that it
        // still equals each row's `xmin`. Otherwise `kv_advance()` would conclude that the log was
        // restored from a dump, and would discard it.
        database.sql(
            "UPDATE kv_commits SET stamp = stamp - 48 * 3600e6::bigint, numbered_by = \
             pg_current_xact_id()",
        );
        let mut idle = end(&*node).await;
        write(&*node, [put_item("k", "4", 0)]).await;
        let _trimming = database.maintaining_node(ONLY_AT_STARTUP).await;
        database.wait_until("SELECT count(*) <= 2 FROM kv_changes").await;
        assert_eq!(read_all(&*node, &mut idle).await, ["k=4"]);
        assert!(is_purged(&*node, start).await);
    });
}

#[test]
fn one_round_trims_any_backlog_to_the_size_limit() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let start = end(&*node).await;
        // Each commit counts as about 130 bytes.
        database.sql(&format!(
            "DO $$ BEGIN FOR number IN 1..2500 LOOP {}; COMMIT; END LOOP; END $$",
            insert_sql("' || number || '")
        ));
        let mut recent = end(&*node).await;
        write_many(&*node, "last-", 50, 0).await;
        let mut config = database.config();
        config.reclaim_every = Some(ONLY_AT_STARTUP);
        config.keep_changes(13_000, Duration::from_secs(3_600));
        let _trimming = database.node_with(config).await;
        database.wait_until("SELECT count(*) < 110 FROM kv_changes").await;
        assert_eq!(database.sql("SELECT count(*) >= 100 FROM kv_changes"), "t");
        assert!(is_purged(&*node, start).await);
        assert_eq!(read_all(&*node, &mut recent).await.len(), 50);
    });
}

/// A reader that is waiting must learn that its cursor has become invalid.
#[test]
fn waiting_reader_is_rejected_when_a_new_history_begins() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let (reader, start) = (Arc::clone(&node), end(&*node).await);
        let waiting =
            tokio::spawn(async move { reader.read_changes(after(start), DEADLINE * 2).await });
        // The node polls only while a reader is waiting.
        let is_polling = format!(
            "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND \
             query LIKE '%FROM kv_advance()_' AND query_start > '{}')",
            database.sql("SELECT now()")
        );
        database.wait_until(&is_polling).await;
        database.sql("TRUNCATE kv_commits");
        let result = waiting.await.unwrap();
        assert!(matches!(result, Err(StoreError::Purged)), "{result:?}");
    });
}
