//! Tests that a key stays deleted if it only looked expired when a range of keys was deleted.

use super::probation::{DAY, ShiftedNode};
use crate::support::running::expect_exit;

#[test]
fn key_that_a_wrong_clock_hides_does_not_return_after_a_flush() {
    let deletions = ["FLUSHDB", "MULTI; FLUSHDB; EXEC", "EVAL redis.call('FLUSHDB') 0", "", "PING"];
    let node = ShiftedNode::start(0, &[]);
    for database in 1..=deletions.len() {
        node.query(&format!("SELECT {database}; SET key 1 EX 80000"));
    }

    let node = node.restart(DAY);
    for (index, deletion) in deletions.iter().enumerate() {
        let database = index + 1;
        assert_eq!(node.query(&format!("SELECT {database}; EXISTS key")), "+OK; :0");
        if deletion.is_empty() {
            let prefix = format!("db{database}:");
            expect_exit(&node.server.client(&["delete", "--prefix", &prefix, "--yes"], b""), 0);
        } else {
            node.query(&format!("SELECT {database}; {deletion}"));
        }
    }

    node.shift(0);
    for (index, deletion) in deletions.iter().enumerate() {
        let expected = if *deletion == "PING" { "+OK; :1" } else { "+OK; :0" };
        assert_eq!(
            node.query(&format!("SELECT {}; EXISTS key", index + 1)),
            expected,
            "{deletion}"
        );
    }
}
