//! Runs the same test against two nodes of each deployment.

use super::{
    backend::TestDatabase,
    cluster_nodes::TestCluster,
    resp_client::{self, LISTEN, RespClient},
    running::{ServerProcess, eventually, expect_exit},
};

/// Turns each of the named functions, which take two servers of one store, into a test for each
/// deployment.
macro_rules! test_each_deployment {
    ($($name:ident),+ $(,)?) => {
        $crate::support::deployments::test_each_deployment!(@module single_node, $($name),+);
        $crate::support::deployments::test_each_deployment!(@module cluster, $($name),+);
        $crate::support::deployments::test_each_deployment!(@module postgres, $($name),+);
    };
    (@module $deployment:ident, $($name:ident),+) => {
        mod $deployment {
            $(
                #[test]
                fn $name() {
                    $crate::support::deployments::$deployment(super::$name);
                }
            )+
        }
    };
}
pub(crate) use test_each_deployment;

type Test = fn(&ServerProcess, &ServerProcess);

pub(crate) fn single_node(test: Test) {
    let (server, _dir) = resp_client::start(&[]);
    test(&server, &server);
}

/// The first server is a follower, and the second is the leader.
pub(crate) fn cluster(test: Test) {
    let cluster = TestCluster::new(3).started(&LISTEN);
    let [leader, follower, _] = cluster.roles();
    let mut wire = RespClient::connect(cluster.server(follower));
    eventually("the follower serves", || wire.query("DEL nothing") == ":0");
    test(cluster.server(follower), cluster.server(leader));
}

pub(crate) fn postgres(test: Test) {
    postgres_with_changes("on", test);
}

pub(crate) fn postgres_with_changes(state: &str, test: Test) {
    let database = TestDatabase::create();
    expect_exit(&database.migrate(&["--changes", state]), 0);
    test(&database.start_node(&LISTEN), &database.start_node(&LISTEN));
}
