//! Tests that the tables and their shards are closed to web roles on every server.

use kvstore_testkit::CitusCluster;

use super::{COORDINATOR, Deployment, WORKERS, options, sql};
use crate::postgres::web_roles::{OPEN_DEFAULTS, OPEN_TABLES, ROLES};

fn open_tables(deployment: &Deployment) -> String {
    let query = format!("SET citus.show_shards_for_app_name_prefixes = '*'; {OPEN_TABLES}");
    deployment.citus.servers().map(|server| sql(server, &query)).collect()
}

#[test]
#[ignore = "needs Citus"]
fn shards_are_closed_despite_the_default_privileges_of_the_workers() {
    let citus = CitusCluster::start(2, &options(&[])).expect("a cluster");
    sql(&citus.coordinator, ROLES);
    for server in citus.servers() {
        sql(server, &format!("{OPEN_DEFAULTS}; SET ROLE kv; {OPEN_DEFAULTS}"));
    }

    let mut deployment = Deployment::on(citus, WORKERS);
    assert_eq!(open_tables(&deployment), "");

    // A worker grants its default privileges on a shard that it receives.
    deployment.sql(&format!(
        "SELECT citus_move_shard_placement(min(shardid), '127.0.0.1', {from}, '127.0.0.1', {to}, \
         'block_writes') FROM pg_dist_shard_placement WHERE nodeport = {from}",
        from = deployment.port_of(0),
        to = deployment.port_of(1)
    ));
    assert_ne!(open_tables(&deployment), "");
    let node = deployment.serve(&[]);
    assert_eq!(open_tables(&deployment), "");
    assert_eq!(node.health("/status"), "healthy");
    node.stop();

    deployment.routing = COORDINATOR;
    deployment.command(&["migrate"], 0);
    assert_eq!(open_tables(&deployment), "");
}
