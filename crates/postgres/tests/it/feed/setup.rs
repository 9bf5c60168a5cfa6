//! Tests the feed with restricted roles, in a read-only database, and while it is turned off.

use std::time::Duration;

use kvstore_postgres::{open_postgres, switch_postgres_feed};
use kvstore_storage::{OpenError, StoreError, StoreState};

use super::reading::{after, end, insert_sql, is_purged, read_all};
use crate::{
    database::{Database, config_for, put_item, session, write},
    postgres_failures::{DEADLINE, run},
};

#[test]
fn role_of_an_earlier_version_keeps_writing_and_is_told_what_to_grant() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let mut cursor = end(&*node).await;
        let role = format!("Earlier_{}", database.name);
        database.sql(&format!(
            "CREATE ROLE \"{role}\" LOGIN; GRANT ALL ON kv, kv_requests, kv_meta, kv_fence, \
             kv_fence_nodes, refinery_schema_history, kv_revision TO \"{role}\""
        ));
        let url = database.url().replacen("postgres@", &format!("{role}@"), 1);
        session(&url).await.batch_execute(&insert_sql("earlier")).await.expect("a write");
        assert_eq!(read_all(&*node, &mut cursor).await, ["earlier=sql"]);

        let error = open_postgres(config_for(&url)).await.err();
        let Some(OpenError::Database(message)) = error else { panic!("{error:?}") };
        database.sql(&message[message.find("GRANT").expect("a GRANT statement")..]);
        let granted = database.node_with(config_for(&url)).await;
        write(&*granted, [put_item("granted", "1", 0)]).await;
        assert_eq!(read_all(&*granted, &mut cursor).await, ["granted=1"]);
    });
}

#[test]
fn read_only_database_serves_the_changes_that_are_numbered() {
    run(async {
        let database = Database::new().await;
        let writer = database.node().await;
        let mut cursor = end(&*writer).await;
        write(&*writer, [put_item("numbered", "1", 0)]).await;
        let numbered = end(&*writer).await;
        write(&*writer, [put_item("unnumbered", "2", 0)]).await;
        let name = &database.name;
        database.sql(&format!("ALTER DATABASE {name} SET default_transaction_read_only = on"));

        let node = database.node().await;
        assert_eq!(node.status().state, StoreState::ReadOnly);
        assert_eq!(end(&*node).await, numbered);
        assert_eq!(read_all(&*node, &mut cursor).await, ["numbered=1"]);
        let page = node.read_changes(after(cursor), Duration::from_millis(100)).await;
        assert_eq!(page.expect("a waiting reader does not fail").value.events, []);
        // The writer's sessions were opened earlier, so they can still number commits.
        end(&*writer).await;
        assert_eq!(read_all(&*node, &mut cursor).await, ["unnumbered=2"]);
    });
}

#[test]
fn turning_the_feed_off_stops_logging_and_invalidates_cursors() {
    run(async {
        let database = Database::new().await;
        let node = database.node().await;
        let mut start = end(&*node).await;
        switch_postgres_feed(database.config(), true).await.expect("the feed is already on");
        write(&*node, [put_item("k", "1", 0)]).await;
        assert_eq!(read_all(&*node, &mut start).await, ["k=1"]);

        let (waiting, switched) = tokio::join!(
            node.read_changes(after(start), DEADLINE * 2),
            switch_postgres_feed(database.config(), false),
        );
        switched.expect("the feed is turned off");
        let (restarted, purged) = (database.node().await, StoreError::Purged.to_string());
        let error = waiting.expect_err("the reader fails").to_string();
        assert!(error.contains("--changes on") || error == purged, "{error}");
        let error = restarted.check_change_feed().expect_err("there is no feed").to_string();
        assert!(error.contains("--changes on"), "{error}");
        let writes = (0..20).map(|_| write(&*restarted, [put_item("k", "2", 0)]));
        futures_util::future::join_all(writes).await;
        let rows = "SELECT (SELECT count(*) FROM kv_changes) + (SELECT count(*) FROM kv_commits)";
        assert_eq!(database.sql(rows), "0");

        switch_postgres_feed(database.config(), true).await.expect("the feed is turned on");
        let mut cursor = end(&*node).await;
        write(&*node, [put_item("k", "3", 0)]).await;
        assert_eq!(read_all(&*node, &mut cursor).await, ["k=3"]);
        assert!(is_purged(&*node, start).await);
    });
}

#[test]
fn distributed_table_names_citus_as_the_cause() {
    run(async {
        let database = Database::new().await;
        drop(database.node().await);
        database.sql(kvstore_testkit::FAKE_CITUS_CATALOG);
        let error = database.node().await.changes_end().await.expect_err("there is no feed");
        assert!(matches!(error, StoreError::NotSupported(cause) if cause.contains("Citus")));
        let error = switch_postgres_feed(database.config(), true).await.expect_err("a failure");
        assert!(error.to_string().contains("Citus"), "{error}");
    });
}

#[test]
fn role_without_any_privilege_is_told_what_to_grant() {
    run(async {
        let database = Database::new().await;
        drop(database.node().await);
        let role = format!("new_{}", database.name);
        database.sql(&format!("CREATE ROLE {role} LOGIN"));
        let url = database.url().replacen("postgres@", &format!("{role}@"), 1);
        let message = open_postgres(config_for(&url)).await.err().expect("a failure").to_string();
        database.sql(&message[message.find("GRANT").expect(&message)..]);
        let node = database.node_with(config_for(&url)).await;
        let mut cursor = end(&*node).await;
        write(&*node, [put_item("k", "1", 0)]).await;
        assert_eq!(read_all(&*node, &mut cursor).await, ["k=1"]);
    });
}
