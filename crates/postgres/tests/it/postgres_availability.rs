//! Tests that requests succeed, or fail promptly, despite other nodes, other clients of the
//! database, a slow network and a missing standby.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use kvstore_postgres::{PoolingMode, open_postgres};
use kvstore_storage::{RejectionReason, StoreError, TimeLimits};
use kvstore_testkit::{PgBouncer, PoolMode, Proxy, TrafficDirection, TrafficFlow};
use kvstore_types::{Consistency, FeedQuery, KeyFilter, KeyRange, Projection, RangeQuery};
use tokio::task::block_in_place;

use crate::{
    database::{Database, ONLY_AT_STARTUP, config_for, put_item, session, write, write_many},
    postgres_failures::{put, run, value},
};

#[test]
fn large_batch_is_applied_while_another_node_writes_one_of_its_keys() {
    run(async {
        let database = Database::new().await;
        let (node, other) = (database.node().await, database.node().await);
        let is_done = AtomicBool::new(false);
        let interfere = async {
            while !is_done.load(Ordering::Relaxed) {
                drop(other.write(put("batch-00500", "other")).await);
            }
        };
        let batches = async {
            for _ in 0..5 {
                write_many(&*node, "batch-", 1_000, 0).await;
            }
            is_done.store(true, Ordering::Relaxed);
        };
        tokio::join!(interfere, batches);
    });
}

#[test]
fn sequence_caching_keeps_writes_working_but_is_rejected_at_startup() {
    run(async {
        let database = Database::new().await;
        let nodes = [database.node().await, database.node_with(database.pooled_config()).await];
        database.sql("ALTER SEQUENCE kv_revision CACHE 1000");
        let mut revisions = Vec::new();
        for round in 0..20 {
            revisions.push(write(&*nodes[round % 2], [put_item("k", "v", 0)]).await);
        }
        assert!(revisions.is_sorted_by(|before, after| before < after), "{revisions:?}");
        let error = open_postgres(database.config()).await.err().expect("the startup fails");
        assert!(error.to_string().contains("ALTER SEQUENCE kv_revision CACHE 1;"), "{error}");
    });
}

/// `pg_dump` leaves an empty search path on the server process that the pooler assigned to it.
#[test]
fn pooled_node_does_not_depend_on_the_search_path() {
    run(async {
        let database = Database::new().await;
        let name = &database.name;
        database.sql(&format!(
            "CREATE SCHEMA \"It's\"; ALTER DATABASE {name} SET search_path = \"It's\""
        ));
        let port = database.server.port();
        let pooler = block_in_place(|| PgBouncer::start(port, PoolMode::Transaction, 1)).unwrap();
        let mut config = config_for(&pooler.url(name));
        config.pooling = Some(PoolingMode::Transaction);
        let node = database.node_with(config).await;
        let after = node.changes_end().await.expect("a cursor");
        let empty_path = "SELECT pg_catalog.set_config('search_path', '', false)";
        session(&pooler.url(name)).await.batch_execute(empty_path).await.expect("a setting");

        write(&*node, [put_item("k", "v", 0)]).await;
        // Concurrent reads open more connections.
        for read in join_all((0..20).map(|_| value(&*node, "k"))).await {
            assert_eq!(read.expect("a read").as_deref(), Some("v"));
        }
        let query = FeedQuery { after, prefix: "".into(), limit: 9, projection: Projection::Full };
        let page = node.read_changes(query, Duration::ZERO).await.expect("a page");
        assert_eq!(page.value.events.len(), 1);
    });
}

/// Behind a pooler, a read has no statement timeout, so only a cancellation frees its connection.
#[test]
fn abandoned_read_behind_a_pooler_is_canceled_if_it_stalls() {
    run(async {
        let database = Database::new().await;
        let mut config = database.config();
        config.pooling = Some(PoolingMode::Transaction);
        let node = database.node_with(config).await;
        assert_eq!(value(&*node, "k").await.expect("a read"), None);
        let blocker = session(&database.server.url(&database.name)).await;
        blocker.batch_execute("BEGIN; LOCK TABLE kv").await.expect("a lock");
        let blocked_reads = async |count| {
            let sql = "SELECT count(*) FROM pg_stat_activity \
                       WHERE datname = current_database() AND wait_event_type = 'Lock'";
            while database.sql(sql).trim() != count {
                kvstore_testkit::pause().await;
            }
        };
        tokio::select! {
            read = value(&*node, "k") => panic!("the read was not blocked: {read:?}"),
            () = blocked_reads("1") => {}
        }
        blocked_reads("0").await;
    });
}

/// Reading an expired key saves its expiry time, and that commit waits for the standby. If each
/// read waited for its own commit in turn, the ten reads would exceed the deadline of the test.
#[test]
fn reads_share_one_wait_for_a_missing_standby() {
    run(async {
        let database = Database::on_new_server();
        let node = database.node().await;
        let after = node.changes_end().await.expect("a cursor");
        write(&*node, [put_item("seen-expired", "v", 1)]).await;
        node.changes_end().await.expect("a cursor");
        write(&*node, (0..10).map(|number| put_item(&number.to_string(), "v", 2 + number))).await;
        database.clock.advance(Duration::from_secs(60));
        assert_eq!(value(&*node, "seen-expired").await.expect("a read"), None);
        database.sql("ALTER SYSTEM SET synchronous_standby_names = 'missing'");
        block_in_place(|| database.server.stop().and_then(|()| database.server.restart())).unwrap();
        // The checkpointer enables synchronous commits shortly after startup.
        database.sql("CHECKPOINT");

        assert_eq!(value(&*node, "seen-expired").await.expect("this needs no commit"), None);
        let names: Vec<_> = (0..10).map(|number| number.to_string()).collect();
        let query = FeedQuery { after, prefix: "".into(), limit: 1, projection: Projection::Full };
        let (end, reads, page) = tokio::join!(
            biased;
            node.changes_end(),
            join_all(names.iter().map(|name| value(&*node, name))),
            node.read_changes(query, Duration::ZERO),
        );
        let is_unavailable = |error: &StoreError| {
            error.rejection_reason() == Some(RejectionReason::DatabaseUnavailable)
        };
        assert!(reads.iter().any(Result::is_err), "no read waited for the standby");
        for read in reads {
            assert!(read.as_ref().map_or_else(is_unavailable, Option::is_none), "{read:?}");
        }
        assert_eq!(page.expect("reading older changes needs no commit").value.events.len(), 1);
        assert!(end.as_ref().is_err_and(is_unavailable), "{end:?}");
    });
}

#[test]
fn status_reports_the_writes_of_other_nodes_and_the_size_of_the_tables() {
    run(async {
        let database = Database::new().await;
        let writer = database.node().await;
        write_many(&*writer, "k", 5_000, 0).await;
        let node = database.maintaining_node(ONLY_AT_STARTUP).await;
        while node.status().disk_used_bytes.is_none() {
            kvstore_testkit::pause().await;
        }
        assert!(node.status().disk_used_bytes > Some(500_000), "{:?}", node.status());
        let revision = write(&*writer, [put_item("k", "v", 0)]).await;
        node.probe().await.expect("a probe");
        assert_eq!(Some(node.status().applied), revision);
    });
}

/// Here the first query of each page uses up the page's whole time limit. If that ended the page, a
/// search would advance by only two keys per request.
#[test]
fn search_advances_quickly_on_a_slow_database() {
    run(async {
        let database = Database::new().await;
        let proxy = Proxy::start(database.server.port()).expect("a proxy");
        let url = format!("postgres://postgres@127.0.0.1:{}/{}", proxy.port(), database.name);
        let node = database.node_with(config_for(&url)).await;
        write_many(&*node, "key-", 1_000, 0).await;
        let latency = TimeLimits::PRODUCTION.scan;
        proxy.set(TrafficDirection::ToClient, TrafficFlow::Latency(latency));

        let filter = Some(KeyFilter::contains("00999"));
        let search = RangeQuery { filter, limit: 1, ..RangeQuery::of(KeyRange::all()) };
        let page = node.read_range(&search, Consistency::Linearizable).await.expect("a page").value;
        let found: Vec<_> = page.entries.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!(found, ["key-00999"], "the page ended at {:?}", page.next);
    });
}
