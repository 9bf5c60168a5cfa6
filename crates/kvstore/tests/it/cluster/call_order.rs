//! Tests that the calls of a list usually keep their order on their way through a follower.

use serde_json::json;

use crate::{
    server::collections::{call, get},
    support::cluster_nodes::TestCluster,
};

#[test]
fn later_put_of_a_list_usually_wins_on_every_node() {
    let cluster = TestCluster::new(3).started(&[]);
    let put =
        |value| json!({"method": "PUT", "path": "/kv-store/v1/kv/k/", "body": {"value": value}});
    let list = json!({"calls": [put("old"), put("new")]});

    for node in cluster.roles() {
        let server = cluster.server(node);
        let reversed = (0..100).filter(|_| {
            call(server, "POST calls/", &list);
            get(server, "kv/k/").get("value") == Some(&json!("old"))
        });

        let reversed = reversed.count();
        assert!(reversed <= 10, "node {node} has reversed {reversed} of 100 lists");
    }
}
