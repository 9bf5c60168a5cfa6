//! Reports the reasons why a Redis server or its user may not see all keys.

use redis::cmd;

use super::{
    connection::RedisConnection,
    databases::{SourceDatabases, select, try_select},
    server_info::ServerInfo,
};
use crate::import::batcher::Batcher;

/// The number of missing keys is unknown, so each reason counts as one skipped entry.
pub(super) fn report_missing_keys(
    connection: &mut RedisConnection,
    info: &ServerInfo,
    databases: &SourceDatabases,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    if is_cluster_node(connection, info)? && !owns_all_slots(connection)? {
        let reason = "this Redis Cluster node has only some of the keys; import from each master";
        batcher.report_missing(1, reason.to_owned())?;
    }

    if databases.is_select_forbidden {
        let reason = "the Redis user may not access other databases; allow it to use SELECT, or \
                      end the URL in /0 to import only database 0";
        batcher.report_missing(1, reason.to_owned())?;
    }

    if let Some(name) = info.fork_with_member_expiries() {
        let reason = format!(
            "{name} can give the members of a collection expiry times that only its RDB file \
             shows; import that file, or use --skip-invalid if no member expires"
        );
        batcher.report_missing(1, reason)?;
    }

    if info.has_field("master_link_status:down") {
        let reason = "this replica is not connected to its master, so it may lack keys";
        batcher.report_missing(1, reason.to_owned())?;
    }
    Ok(())
}

fn is_cluster_node(connection: &mut RedisConnection, info: &ServerInfo) -> anyhow::Result<bool> {
    if info.is_available() {
        return Ok(info.has_field("cluster_enabled:1"));
    }

    // A cluster has only database 0.
    if connection.database.unwrap_or(0) != 0 {
        return Ok(false);
    }

    // Without INFO, a cluster node can be recognized by how it rejects SELECT.
    if let Err(error) = try_select(connection, 1)? {
        return Ok(error.contains("cluster mode"));
    }
    select(connection, 0)?;
    Ok(false)
}

fn owns_all_slots(connection: &mut RedisConnection) -> anyhow::Result<bool> {
    let nodes = connection.run::<String>(cmd("CLUSTER").arg("NODES"))?;
    Ok(nodes.is_ok_and(|nodes| nodes.lines().any(is_own_node_with_all_slots)))
}

/// Returns whether a line of `CLUSTER NODES` describes the connected node and lists every slot.
fn is_own_node_with_all_slots(line: &str) -> bool {
    line.contains("myself") && line.ends_with(" 0-16383")
}
