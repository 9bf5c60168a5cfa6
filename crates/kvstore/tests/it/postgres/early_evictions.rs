//! Tests that a node tells the operator when idempotency records exceed their size limit.

use kvstore_testkit::PostgresServer;

use super::serve::serve;
use crate::support::running::eventually;

const EVICTIONS: &str = "kvstore_idempotency_evictions_total";
const WARNING: &str = "idempotency records are being dropped early";

/// Returns a statement that inserts records of the given size and age. They compress to almost
/// nothing on disk.
fn insert_records(name: &str, count: u32, mebibytes: u32, age: &str) -> String {
    format!(
        "INSERT INTO kv_requests SELECT '{name}' || n, \
         convert_to(repeat(repeat('x', 1024), {mebibytes} * 1024), 'UTF8'), \
         (extract(epoch FROM now() - interval '{age}') * 1000000)::bigint + n, 0 \
         FROM generate_series(1, {count}) n"
    )
}

#[test]
fn records_beyond_the_size_limit_are_reported_but_expired_ones_are_not() {
    let postgres = PostgresServer::shared().expect("PostgreSQL starts");
    let url = postgres.create_database().expect("a database");
    let sql = |statement: &str| postgres.sql(&url, statement).expect("the statement runs");
    let record_count = || sql("SELECT count(*) FROM kv_requests").trim().to_owned();

    let node = serve(&url);
    sql(&insert_records("expired", 5, 1, "25 hours"));
    eventually("the expired records are removed", || record_count() == "0");
    eventually("the metric exists", || node.metric(EVICTIONS).is_some());
    assert_eq!(node.metric(EVICTIONS), Some(0.0));
    assert!(!node.stop().contains(WARNING));

    // Only 102 records of 10 MiB fit into 1 GiB. A node checks the size when it starts.
    sql(&insert_records("expired", 5, 1, "25 hours"));
    sql(&insert_records("recent", 105, 10, "1 hour"));
    let node = serve(&url);
    node.wait_for(WARNING);
    assert_eq!(node.metric(EVICTIONS), Some(3.0));
    assert_eq!(record_count(), "102");
}
