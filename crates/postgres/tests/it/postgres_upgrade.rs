//! Tests sharing a database with a node of an earlier version, which does not know about newer
//! columns.

use std::sync::Arc;

use kvstore_storage::Store;
use kvstore_testkit::PostgresServer;
use kvstore_types::{
    Consistency, Entry, Item, KeyRange, MediaType, Mutation, Projection, RangeQuery, Value,
    WriteBatch,
};

use crate::postgres_failures::{cluster, key, open, run};

/// Writes like a node that does not support media types, which leaves that column unchanged. The
/// value ends with `padding` extra letters.
fn write_as_older_node(postgres: &PostgresServer, database: &str, padding: usize) {
    let update = format!(
        "UPDATE kv SET value = convert_to('no JSON' || repeat('x', {padding}), 'UTF8'), value_len \
         = 7 + {padding}, version = version + 1, prior = revision, revision = \
         nextval('kv_revision')"
    );
    postgres.sql(database, &update).expect("an update");
}

async fn put_json(store: &dyn Store, name: &str, text: &str) {
    let value = Value::from_stored(text.to_owned().into(), Some(MediaType::json()));
    let item =
        Item { key: key(name), mutation: Mutation::Put { value, ttl: None }, condition: None };
    store.write(Arc::new(WriteBatch::one(item, None))).await.expect("the write succeeds");
}

/// Reads an entry with every available read method.
async fn read_with_every_method(
    store: &dyn Store,
    name: &str,
) -> Vec<(&'static str, Option<Entry>)> {
    let (key, consistency) = (key(name), Consistency::Linearizable);
    let page = store
        .read_range(&RangeQuery::of(KeyRange::all()), consistency)
        .await
        .expect("a page")
        .value;
    let many = store
        .read_many(std::slice::from_ref(&key), consistency)
        .await
        .expect("a multi-key read")
        .value;
    vec![
        ("a read", store.read(&key, Projection::Full, consistency).await.expect("a read")),
        ("a header read", store.read(&key, Projection::Header, consistency).await.expect("a read")),
        ("a multi-key read", many.into_iter().next().flatten()),
        ("a page", page.entries.into_iter().find(|entry| entry.key == key)),
    ]
}

/// If plain text kept the JSON media type, it would be embedded in responses unescaped and make the
/// whole page unparsable.
#[test]
fn text_written_over_json_by_an_older_node_is_not_json() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.create_database().expect("a database");
        let name = url.rsplit('/').next().expect("a name");
        let store = open(&url).await;
        // Larger values are read separately from their headers.
        for padding in [0, 100_000, 2_000_000] {
            put_json(&*store, "k", "{\"a\": 1}").await;
            write_as_older_node(&postgres, name, padding);
            for (method, entry) in read_with_every_method(&*store, "k").await {
                let entry = entry.expect(method);
                assert_eq!(
                    (entry.header.version, entry.media_type),
                    (2, None),
                    "{method}, with {padding} bytes of padding"
                );
            }
            put_json(&*store, "k", &format!("\"{}\"", "x".repeat(padding))).await;
            for (method, entry) in read_with_every_method(&*store, "k").await {
                assert_eq!(
                    entry.expect(method).media_type,
                    Some(MediaType::json()),
                    "{method}, with {padding} bytes of padding, after rewriting"
                );
            }
            postgres.sql(name, "DELETE FROM kv").expect("an empty table");
        }
        // Imitate a version that supports media types but does not tag JSON values.
        put_json(&*store, "k", "[1]").await;
        postgres.sql(name, "UPDATE kv SET media_type = 'application/json'").expect("an update");
        for (method, entry) in read_with_every_method(&*store, "k").await {
            assert_eq!(
                entry.expect(method).media_type,
                Some(MediaType::json()),
                "{method} of untagged JSON"
            );
        }
    });
}
