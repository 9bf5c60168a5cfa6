//! Tests that the feed contains every change once and in order, however the writes are committed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use kvstore_storage::Store;
use kvstore_types::{ChangeEvent, FeedCursor, FeedQuery, MediaType, Projection};

use super::reading::{after, describe, end, insert_sql, read_all};
use crate::{
    database::{Database, delete_item, put_item, write},
    postgres_failures::{DEADLINE, run},
};

#[test]
fn idle_slow_and_aborted_transactions_neither_delay_nor_hide_changes() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let mut cursor = end(&*node).await;
        let (foreign, slow, aborted) =
            (database.session().await, database.session().await, database.session().await);
        foreign.batch_execute("BEGIN; SELECT pg_current_xact_id()").await.unwrap();
        slow.batch_execute(&format!("BEGIN; {}", insert_sql("slow"))).await.unwrap();
        aborted.batch_execute(&format!("BEGIN; {}", insert_sql("aborted"))).await.unwrap();
        write(&*node, [put_item("fast", "1", 0)]).await;
        assert_eq!(read_all(&*node, &mut cursor).await, ["fast=1"]);
        aborted.batch_execute("ROLLBACK").await.unwrap();
        write(&*node, [put_item("fast", "2", 0)]).await;
        assert_eq!(read_all(&*node, &mut cursor).await, ["fast=2"]);

        // The slow transaction has the lowest ID and the lowest first step, but it writes last.
        write(&*node, [put_item("fast", "3", 0)]).await;
        let overwrite = "UPDATE kv SET value = '4', prior = revision, revision = \
            nextval('kv_revision') WHERE key = 'fast'; COMMIT";
        slow.batch_execute(overwrite).await.unwrap();
        assert_eq!(read_all(&*node, &mut cursor).await, ["fast=3", "slow=sql", "fast=4"]);
    });
}

/// Follows the feed until the key `done` is written.
async fn follow(node: Arc<dyn Store>, mut query: FeedQuery, wait: Duration) -> Vec<ChangeEvent> {
    let mut events = Vec::new();
    while events.last().is_none_or(|event: &ChangeEvent| event.key().as_str() != "done") {
        let page = node.read_changes(query.clone(), wait).await.expect("a page").value;
        query.after = page.next;
        events.extend(page.events);
    }
    events.pop();
    events
}

/// Writes pairs of shared keys and deletes short-lived ones, and returns the changes of each batch
/// that was applied.
async fn write_journal(node: &dyn Store, writer: usize) -> Vec<(u64, Vec<String>)> {
    let mut journal = Vec::new();
    for round in 0..40 {
        let (pair, value) = ((writer + round) % 2, format!("{writer}.{round}"));
        let names = [format!("pair-{pair}-a"), format!("pair-{pair}-b")];
        let revision = write(node, names.iter().map(|name| put_item(name, &value, 0))).await;
        let changes = names.iter().map(|name| format!("{name}={value}")).collect();
        journal.push((revision.expect("the put is applied").0, changes));

        // The group that creates this key often deletes it too, so that it never has a live row.
        let name = format!("new-{value}");
        let (created, deleted) = tokio::join!(
            biased;
            write(node, [put_item(&name, "v", 0)]),
            write(node, [delete_item(&name)]),
        );
        journal.push((created.expect("the put is applied").0, vec![format!("{name}=v")]));
        journal.extend(deleted.map(|revision| (revision.0, vec![format!("{name} deleted")])));
    }
    journal
}

/// A commit group writes only the final state of each key, so most of these changes never reach the
/// triggers.
#[test]
fn readers_on_two_nodes_see_every_merged_write_in_the_same_order() {
    run(async {
        let database = Database::new().await;
        let nodes = [database.node().await, database.node_with(database.pooled_config()).await];
        let start: FeedCursor = end(&*nodes[0]).await;
        let readers = [(0, 1_000, DEADLINE), (1, 3, DEADLINE), (1, 20, Duration::ZERO)].map(
            |(node, limit, wait)| {
                let query = FeedQuery { limit, ..after(start) };
                tokio::spawn(follow(Arc::clone(&nodes[node]), query, wait))
            },
        );
        let journals = join_all((0..8).map(|writer| write_journal(&*nodes[writer % 2], writer)));
        let journal: BTreeMap<_, _> = journals.await.into_iter().flatten().collect();
        write(&*nodes[0], [put_item("done", "", 0)]).await;

        let feeds: Vec<_> = join_all(readers).await.into_iter().map(Result::unwrap).collect();
        assert!(feeds.iter().all(|feed| *feed == feeds[0]), "the readers saw different feeds");
        let revision = |event: &ChangeEvent| match event {
            ChangeEvent::Put(entry) => entry.header.revision.0,
            ChangeEvent::Deleted { revision, .. } | ChangeEvent::Expired { revision, .. } => {
                revision.0
            }
        };
        let mut batches: Vec<_> = feeds[0]
            .chunk_by(|left, right| revision(left) == revision(right))
            .map(|batch| (revision(&batch[0]), batch.iter().map(describe).collect::<Vec<_>>()))
            .collect();
        batches.sort();
        assert_eq!(batches, journal.into_iter().collect::<Vec<_>>());
        let mut latest = BTreeMap::new();
        for event in &feeds[0] {
            let before = latest.insert(event.key(), revision(event));
            assert!(before < Some(revision(event)), "{event:?} follows revision {before:?}");
        }
        let merged = "SELECT FROM kv_changes GROUP BY xid, key HAVING count(*) > 1";
        assert_eq!(database.sql(&format!("SELECT EXISTS ({merged})")), "t", "nothing was merged");
    });
}

/// The value is too large for the commits that a node keeps in memory.
#[test]
fn waiting_reader_receives_large_values_and_only_its_prefix() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let start = end(&*node).await;
        let query = FeedQuery { prefix: "d".into(), ..after(start) };
        let reader = tokio::spawn(follow(Arc::clone(&node), query, DEADLINE));
        let large = "x".repeat(5 << 20);
        for (name, value) in [("c", "1"), ("d1", &large), ("e", &large), ("d2", "2"), ("done", "")]
        {
            write(&*node, [put_item(name, value, 0)]).await;
        }
        let events: Vec<_> = reader.await.unwrap().iter().map(describe).collect();
        assert!(events == [format!("d1={large}"), "d2=2".into()], "{} events", events.len());

        let with_nul = FeedQuery { prefix: "d\0".into(), ..after(start) };
        let page = node.read_changes(with_nul, Duration::ZERO).await.expect("a page").value;
        assert_eq!((page.events, page.next), (Vec::new(), end(&*node).await));
    });
}

/// A node of an earlier version overwrites a value without changing its media type.
#[test]
fn text_that_is_wrongly_labeled_as_json_has_no_media_type() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let start = end(&*node).await;
        database.sql(&insert_sql("k"));
        for value in ["[1]", "abc"] {
            database.sql(&format!(
                "UPDATE kv SET value = '{value}', media_type = 'application/json', prior = \
                 revision, revision = nextval('kv_revision')"
            ));
        }
        for projection in [Projection::Full, Projection::Header] {
            let query = FeedQuery { projection, ..after(start) };
            let page = node.read_changes(query, Duration::ZERO).await.expect("a page").value;
            let found = page.events.into_iter().map(|event| match event {
                ChangeEvent::Put(entry) => (entry.media_type, entry.value.is_some()),
                other => panic!("{other:?}"),
            });
            let has_value = projection == Projection::Full;
            let expected = [None, Some(MediaType::json()), None].map(|media| (media, has_value));
            assert_eq!(found.collect::<Vec<_>>(), expected);
        }
    });
}

/// The test installs a slow trigger to simulate a backlog, so that `kv_advance()` takes longer than
/// the response timeout. The two nodes take turns holding the lock, so each also sees attempts that
/// fail quickly.
#[test]
fn backlog_that_exceeds_the_timeout_is_numbered_eventually() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let start = end(&*node).await;
        database.sql(
            "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM \
             pg_sleep(15.5); RETURN NEW; END'; CREATE TRIGGER slow BEFORE INSERT ON kv_commits FOR \
             EACH ROW EXECUTE FUNCTION slow()",
        );
        write(&*node, [put_item("k", "v", 0)]).await;
        let nodes = [node, database.node().await];
        let pages =
            join_all(nodes.iter().map(|node| node.read_changes(after(start), DEADLINE * 2)));
        for page in pages.await {
            let events = page.expect("a page").value.events;
            assert_eq!(events.iter().map(describe).collect::<Vec<_>>(), ["k=v"]);
        }
    });
}
