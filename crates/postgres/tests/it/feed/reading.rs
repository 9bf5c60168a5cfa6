//! Helpers that read the change feed.

use std::time::Duration;

use kvstore_storage::{Store, StoreError};
use kvstore_types::{ChangeEvent, FeedCursor, FeedQuery, Projection};

pub(super) fn after(cursor: FeedCursor) -> FeedQuery {
    FeedQuery { after: cursor, prefix: "".into(), limit: 1_000, projection: Projection::Full }
}

pub(super) async fn end(node: &dyn Store) -> FeedCursor {
    node.changes_end().await.expect("a cursor")
}

/// Describes an event as `key=value`, `key deleted` or `key expired`.
pub(super) fn describe(event: &ChangeEvent) -> String {
    match event {
        ChangeEvent::Put(entry) => {
            let value = entry.value.as_deref().expect("a value");
            format!("{}={}", entry.key, String::from_utf8_lossy(value))
        }
        ChangeEvent::Deleted { key, .. } => format!("{key} deleted"),
        ChangeEvent::Expired { key, .. } => format!("{key} expired"),
    }
}

/// Reads all changes after the cursor, and advances the cursor.
pub(super) async fn read_all(node: &dyn Store, cursor: &mut FeedCursor) -> Vec<String> {
    let mut events = Vec::new();
    loop {
        let page = node.read_changes(after(*cursor), Duration::ZERO).await.expect("a page").value;
        *cursor = page.next;
        if page.events.is_empty() {
            return events;
        }
        events.extend(page.events.iter().map(describe));
    }
}

pub(super) async fn is_purged(node: &dyn Store, cursor: FeedCursor) -> bool {
    matches!(node.read_changes(after(cursor), Duration::ZERO).await, Err(StoreError::Purged))
}

/// Returns SQL that creates a key in the way that every version of kvstore does. The value is the
/// text "sql".
pub(super) fn insert_sql(name: &str) -> String {
    format!(
        "INSERT INTO kv (key, value, value_len, version, revision, prior, created_at, updated_at) \
         VALUES ('{name}', 'sql', 3, 1, nextval('kv_revision'), 0, 1, 1)"
    )
}
