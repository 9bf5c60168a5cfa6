//! Runs every function of Citus that changes a shard, a placement or a node, while clients write and
//! read. Each one runs twice: while all commits to the workers are delayed, and while a node is paused.
//!
//! The functions whose names start with `master_` are older names of these, and those that start with
//! `citus_internal` or `worker_` are their steps on the workers.

use std::time::Duration;

use kvstore_testkit::{CitusCluster, PostgresServer, TrafficDirection, TrafficFlow};
use rustix::process::Signal;

use super::{
    Deployment, WORKERS,
    counters::{Tally, under_load},
    options,
};
use crate::support::running::eventually;

/// The server that a procedure needs besides the two workers.
#[derive(Clone, Copy)]
enum Extra {
    Nothing,
    SpareServer,
    StandbyOfFirstWorker,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    DelayedCommits,
    PausedNode,
}

/// Each step is one transaction on the coordinator, or a command of kvstore. Citus must refuse a step
/// that starts with `!`, and may time out in one that starts with `try`. See `fill_in` for the placeholders.
fn check(extra: Extra, steps: &[&str]) {
    for fault in [Fault::DelayedCommits, Fault::PausedNode] {
        let options = options(&[
            ("wal_level", "logical"),
            ("max_worker_processes", "24"),
            ("output_plugin_libraries", "pgoutput,citus"),
        ]);
        let citus = CitusCluster::start_with_proxies(2, &options).expect("a cluster");
        let deployment = Deployment::on(citus, WORKERS);
        let extra = match extra {
            Extra::Nothing => None,
            Extra::SpareServer => Some(CitusCluster::start_spare_server(&options)),
            Extra::StandbyOfFirstWorker => Some(deployment.citus.workers[0].standby()),
        };
        let extra = extra.map(|server| server.expect("a server"));
        let steps = Vec::from_iter(steps.iter().map(|it| fill_in(it, &deployment, extra.as_ref())));

        for tally in run_with_fault(&deployment, fault, &steps) {
            assert_eq!(tally.violations(), 0, "{fault:?}: {tally:?}");
        }
    }
}

/// Other clients keep running on two other nodes while one node is paused.
fn run_with_fault(deployment: &Deployment, fault: Fault, steps: &[String]) -> Vec<Tally> {
    let nodes = [(); 3].map(|()| deployment.serve(&[]));
    let [first, second] = [0, 1].map(|worker| deployment.keys_on(worker, 10));
    let main_keys = [&first[..6], &second[..4]].concat();
    let paused_keys = [&first[6..], &second[8..]].concat();

    let mut tallies = Vec::new();
    let main_tally = under_load([&nodes[0], &nodes[1]], &main_keys, |main_tally| {
        tallies.push(under_load([&nodes[2], &nodes[1]], &paused_keys, |_| {
            if fault == Fault::PausedNode {
                nodes[2].signal(Signal::STOP);
            } else {
                let delay = TrafficFlow::DelayText("COMMIT", Duration::from_millis(300));
                deployment
                    .citus
                    .proxies
                    .iter()
                    .for_each(|it| it.set(TrafficDirection::ToServer, delay));
            }

            for step in steps {
                run_step(deployment, step);
            }
            main_tally.await_progress();
            deployment.citus.proxies.iter().for_each(|proxy| proxy.heal());
            nodes[2].signal(Signal::CONT);
        }));
    });
    tallies.push(main_tally);

    if tallies.iter().all(|tally| tally.violations() == 0) {
        eventually("all nodes use the workers again", || deployment.lease_count() == nodes.len());
    }
    tallies
}

fn run_step(deployment: &Deployment, step: &str) {
    if let Some(arguments) = step.strip_prefix("kvstore ") {
        deployment.command(&Vec::from_iter(arguments.split(' ')), 0);
    } else if let Some((reason, sql)) = step.strip_prefix('!').and_then(|it| it.split_once(": ")) {
        let error = deployment.citus.sql(sql).expect_err(sql).to_string();
        assert!(error.contains(reason), "{error}");
    } else if let Some(sql) = step.strip_prefix("try ") {
        if let Err(error) = deployment.citus.sql(&format!("SET statement_timeout = '20s'; {sql}")) {
            assert!(error.to_string().contains("statement timeout"), "{error}");
        }
    } else if let Some(condition) = step.strip_prefix("until ") {
        eventually(condition, || deployment.sql(&format!("SELECT {condition}")) == "t");
    } else {
        deployment.sql(step);
    }
}

/// `{0}`, `{1}` and `{extra}` are the addresses of servers, and `{id0}` and `{id1}` the numbers of the
/// workers. `{key}` starts on the first worker, and `{shard}` is its shard.
fn fill_in(step: &str, deployment: &Deployment, extra: Option<&PostgresServer>) -> String {
    let shard = "get_shard_id_for_distribution_column('kv', {key})";
    let mut step = step.replace("{shard}", shard);
    step = step.replace("{key}", &format!("'{}'::text", deployment.keys_on(0, 1)[0]));

    for worker in 0..2 {
        let port = deployment.port_of(worker);
        let id =
            deployment.sql(&format!("SELECT nodeid FROM pg_dist_node WHERE nodeport = {port}"));
        step = step.replace(&format!("{{{worker}}}"), &format!("'127.0.0.1', {port}"));
        step = step.replace(&format!("{{id{worker}}}"), &id);
    }

    let port = extra.map_or(0, PostgresServer::port);
    step.replace("{extra}", &format!("'127.0.0.1', {port}"))
        .replace("{extra_port}", &port.to_string())
}

const CLEAN_UP: &str = "CALL citus_cleanup_orphaned_resources()";
const IS_SYNCED: &str =
    "until bool_and(metadatasynced) FROM pg_dist_node WHERE isactive AND noderole = 'primary'";

#[test]
#[ignore = "needs Citus"]
fn moves_lose_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT citus_move_shard_placement({shard}, {0}, {1}, 'block_writes')",
            CLEAN_UP,
            "SELECT citus_move_shard_placement({shard}, {id1}, {id0}, 'force_logical')",
            "SELECT citus_update_table_statistics('kv'), citus_update_shard_statistics({shard})",
            "SELECT citus_create_restore_point('point'), recover_prepared_transactions()",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn splits_lose_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT citus_split_shard_by_split_points(shardid, ARRAY['-2000000000'], \
             ARRAY[{id1}, {id0}], 'block_writes') FROM pg_dist_shard \
             WHERE logicalrelid = 'kv'::regclass AND shardminvalue = '-2147483648'",
            "SELECT citus_split_shard_by_split_points({shard}, ARRAY[hashtext({key})::text], \
             ARRAY[{id1}, {id1}], 'force_logical')",
            "SELECT citus_move_shard_placement({shard}, {1}, {0}, 'block_writes')",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn isolation_of_a_key_loses_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT isolate_tenant_to_new_shard('kv', {key}, 'CASCADE', 'block_writes')",
            // Under updates, Citus may never finish such a split, because a new shard stays on the worker.
            "try SELECT isolate_tenant_to_new_shard('kv', 'other'::text, 'CASCADE', 'force_logical')",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn rebalancing_loses_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT citus_drain_node({0}, 'block_writes')",
            "SELECT citus_set_node_property({0}, 'shouldhaveshards', true)",
            "SELECT rebalance_table_shards('kv', max_shard_moves := 1, shard_transfer_mode := 'block_writes')",
            "SELECT citus_rebalance_start(parallel_transfer_colocated_shards := true)",
            "SELECT citus_rebalance_wait()",
            "SELECT citus_set_node_property({1}, 'shouldhaveshards', false)",
            "SELECT citus_rebalance_start(drain_only := true)",
            "SELECT citus_rebalance_stop()",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn new_and_removed_workers_lose_nothing() {
    check(
        Extra::SpareServer,
        &[
            "SELECT citus_add_inactive_node({extra})",
            "SELECT citus_activate_node({extra})",
            "SELECT citus_disable_node({extra}, true)",
            "SELECT citus_remove_node({extra})",
            "SELECT citus_add_node({extra})",
            "SELECT citus_move_shard_placement({shard}, {0}, {extra}, 'block_writes')",
            "!cannot remove or disable: SELECT citus_remove_node({extra})",
            "SELECT citus_set_coordinator_host('localhost', inet_server_port())",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn promotion_of_a_clone_loses_nothing() {
    check(
        Extra::StandbyOfFirstWorker,
        &[
            "SELECT citus_add_secondary_node({extra}, {0})",
            "SELECT citus_remove_node({extra})",
            "SELECT citus_remove_clone_node_with_nodeid(citus_add_clone_node({extra}, {0}))",
            "SELECT citus_add_clone_node_with_nodeid({extra}, {id0})",
            "SELECT citus_remove_clone_node({extra})",
            "SELECT citus_add_clone_node({extra}, {0})",
            "SELECT citus_promote_clone_and_rebalance(nodeid) FROM pg_dist_node WHERE nodeisclone",
        ],
    );
}

/// The worker never sees the clone in its catalog.
#[test]
#[ignore = "needs Citus"]
fn promotion_in_the_transaction_that_adds_the_clone_loses_nothing() {
    check(
        Extra::StandbyOfFirstWorker,
        &["SELECT citus_promote_clone_and_rebalance(citus_add_clone_node({extra}, {0}))"],
    );
}

/// The old primary keeps running, and is never notified that it has been replaced.
#[test]
#[ignore = "needs Citus"]
fn switchover_of_a_paused_worker_loses_nothing() {
    check(Extra::StandbyOfFirstWorker, &[
        "SET citus.enable_ddl_propagation = off; CREATE EXTENSION dblink",
        "SELECT citus_pause_node_within_txn({id0});
         DO $$ DECLARE
             standby text := 'host=127.0.0.1 user=postgres port={extra_port}';
             written text := (SELECT result FROM run_command_on_workers('SELECT pg_current_wal_flush_lsn()')
                 JOIN pg_dist_node USING (nodeport) WHERE nodeid = {id0});
         BEGIN
             WHILE (SELECT lsn < written::pg_lsn FROM dblink(standby, 'SELECT pg_last_wal_receive_lsn()') AS it(lsn pg_lsn))
             LOOP PERFORM pg_sleep(0.05); END LOOP;
             PERFORM FROM dblink(standby, 'SELECT pg_promote()') AS it(is_promoted boolean);
         END $$;
         SELECT citus_update_node({id0}, {extra})",
        IS_SYNCED,
    ]);
}

#[test]
#[ignore = "needs Citus"]
fn move_from_a_worker_without_metadata_loses_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT stop_metadata_sync_to_node({0}, clear_metadata := false)",
            "SELECT citus_move_shard_placement({shard}, {0}, {1}, 'block_writes')",
            "SELECT start_metadata_sync_to_node({0})",
            "SELECT stop_metadata_sync_to_node({1}, clear_metadata := true)",
            "SELECT start_metadata_sync_to_all_nodes()",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn change_of_the_colocation_loses_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT update_distributed_table_colocation('kv', colocate_with => 'none')",
            "SELECT citus_move_shard_placement({shard}, {0}, {1}, 'block_writes')",
            "kvstore migrate",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn rewrite_of_the_tables_loses_nothing() {
    check(
        Extra::Nothing,
        &[
            "SELECT alter_distributed_table('kv', shard_count := 3, cascade_to_colocated := true)",
            "kvstore migrate",
            "SELECT undistribute_table('kv')",
            "SELECT create_distributed_table_concurrently('kv', 'key')",
            "SELECT truncate_local_data_after_distributing_table('kv')",
            "kvstore migrate",
        ],
    );
}

#[test]
#[ignore = "needs Citus"]
fn citus_refuses_to_copy_shards_or_to_move_the_schema() {
    check(
        Extra::Nothing,
        &[
            "!streaming replicated: SELECT citus_copy_shard_placement({shard}, {0}, {1})",
            "!streaming replicated: SELECT replicate_table_shards('kv', 2)",
            "!public schema: SELECT citus_schema_distribute('public')",
            "!not a distributed schema: SELECT citus_schema_move('public'::regnamespace, {id1})",
        ],
    );
}
