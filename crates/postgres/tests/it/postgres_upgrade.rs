//! A node of an earlier version on the same database: it knows nothing of the columns that were added since.

use std::sync::Arc;

use kvstore_storage::Store;
use kvstore_testkit::Postgres;
use kvstore_types::{
    Consistency, Entry, Item, KeyRange, MediaType, Mutation, Projection, RangeQuery, Value,
    WriteBatch,
};

use crate::postgres_failures::{cluster, key, open, run};

/// What a node writes that does not know of media types: their column stays as it was. The text ends with so many letters.
fn write_as_older_node(postgres: &Postgres, database: &str, padding: usize) {
    let update = format!(
        "UPDATE kv SET value = convert_to('no JSON' || repeat('x', {padding}), 'UTF8'), value_len = 7 + {padding}, version = version + 1, \
         prior = revision, revision = nextval('kv_revision')"
    );
    postgres.sql(database, &update).expect("an update");
}

async fn put_json(store: &dyn Store, name: &str, text: &str) {
    let value = Value::from_stored(text.to_owned().into(), Some(MediaType::json()));
    let item =
        Item { key: key(name), mutation: Mutation::Put { value, ttl: None }, condition: None };
    store.write(Arc::new(WriteBatch::one(item, None))).await.expect("an answer");
}

/// An entry in each way in which it can be read.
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
        .expect("a read of many")
        .value;
    vec![
        ("a read", store.read(&key, Projection::Full, consistency).await.expect("a read")),
        (
            "a read of the header",
            store.read(&key, Projection::Header, consistency).await.expect("a read"),
        ),
        ("a read of many", many.into_iter().next().flatten()),
        ("a page", page.entries.into_iter().find(|entry| entry.key == key)),
    ]
}

/// It was answered as it is where JSON belongs, and nobody could parse a page that held it.
#[test]
fn text_written_over_json_by_an_older_node_is_not_json() {
    run(async {
        let postgres = cluster().await;
        let url = postgres.database().expect("a database");
        let name = url.rsplit('/').next().expect("a name");
        let store = open(&url).await;
        // Larger values are read after their headers.
        for padding in [0, 100_000, 2_000_000] {
            put_json(&*store, "k", "{\"a\": 1}").await;
            write_as_older_node(&postgres, name, padding);
            for (method, entry) in read_with_every_method(&*store, "k").await {
                let entry = entry.expect(method);
                assert_eq!(
                    (entry.header.version, entry.media_type),
                    (2, None),
                    "{method}, with {padding} letters"
                );
            }
            put_json(&*store, "k", &format!("\"{}\"", "x".repeat(padding))).await;
            for (method, entry) in read_with_every_method(&*store, "k").await {
                assert_eq!(
                    entry.expect(method).media_type,
                    Some(MediaType::json()),
                    "{method}, with {padding} letters, written anew"
                );
            }
            postgres.sql(name, "DELETE FROM kv").expect("an empty table");
        }
        // Versions that knew media types, but no marks.
        put_json(&*store, "k", "[1]").await;
        postgres.sql(name, "UPDATE kv SET media_type = 'application/json'").expect("an update");
        for (method, entry) in read_with_every_method(&*store, "k").await {
            assert_eq!(
                entry.expect(method).media_type,
                Some(MediaType::json()),
                "{method} of JSON without a mark"
            );
        }
    });
}
