//! Tests a rolling upgrade of a routed store from version 0.2.0, which `make test-citus` builds.

use kvstore_testkit::CitusCluster;

use super::{Deployment, WORKERS, counters::under_load, options};
use crate::{
    postgres::upgrade::{earlier_binary, serve_earlier},
    support::running::{ServerProcess, eventually, expect_exit, run},
};

#[test]
#[ignore = "needs Citus"]
fn nodes_of_both_versions_share_a_routed_store() {
    let citus = CitusCluster::start(2, &options(&[])).expect("a cluster");
    let deployment = Deployment { citus, routing: WORKERS };
    let (url, routing) = (deployment.citus.url(), ["--database-routing", WORKERS]);
    let mut migrate = earlier_binary();
    migrate.args(["migrate", "--storage", "postgres", "--distribute", "--database-url", &url]);
    migrate.args(routing);
    expect_exit(&run(migrate, b""), 0);

    let start_earlier = || {
        let mut command = serve_earlier(&url);
        command.args(routing);
        ServerProcess::start_command(command)
    };
    let (old, new, keys) = (start_earlier(), deployment.serve(&[]), deployment.keys());
    let tally = under_load([&old, &new], &keys, |tally| {
        assert_eq!(deployment.lease_count(), 0);
        deployment.move_shard_of(&keys[0], "block_writes");
        tally.await_progress();

        deployment.command(&["migrate"], 0);
        eventually("the new node uses the workers", || deployment.lease_count() == 1);
        deployment.move_shard_of(&keys[0], "block_writes");
    });
    assert_eq!(tally.violations(), 0, "{tally:?}");

    // The earlier version still starts, so the upgrade can be rolled back.
    start_earlier().stop();
}
