//! Reports the reasons why a Redis server or its user may not see all keys.

use super::{
    connection::RedisConnection,
    databases::{select, try_select},
    server::RedisSource,
    server_info::ServerInfo,
};
use crate::import::{batcher::Batcher, loss::Loss};

pub(super) fn report_missing_keys(
    source: &mut RedisSource,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    if let Some(warning) = source.info.version_warning() {
        batcher.note(warning)?;
    }
    // Redis evicts before it runs a command, so the first INFO already counts these keys.
    if let Some(count @ 1..) = source.info.number("evicted_keys") {
        batcher.note(format!(
            "Redis has already evicted {}; if it is full, connecting to it may have caused that",
            kvstore_text::counted(count, "key", "keys")
        ))?;
    }

    if source.slots.as_ref().is_some_and(|slots| !slots.are_all()) {
        let reason = "this Redis Cluster node has only some of the keys; import from each master";
        batcher.report_loss(Loss::OtherMasters, reason.to_owned())?;
    }

    if source.databases.is_select_forbidden {
        let reason = "the Redis user may not access other databases; allow it to use SELECT, or \
                      end the URL in /0 to import only database 0";
        batcher.report_loss(Loss::UnseenKeys, reason.to_owned())?;
    }

    if let Some(name) = fork_with_member_expiries(source)? {
        let reason = format!(
            "{name} can give the members of a collection expiry times that only its RDB file \
             shows; import that file"
        );
        batcher.report_loss(Loss::MemberTtls, reason)?;
    }
    report_replica_link(&source.info, batcher)
}

pub(super) fn report_replica_link(info: &ServerInfo, batcher: &mut Batcher) -> anyhow::Result<()> {
    let reason = if info.field("master_link_status") == Some("down") {
        "this replica is not connected to its master, so it may lack keys"
    } else if info.is_replica() && !info.is_available() {
        "this replica may lack keys; allow the Redis user to run INFO, or import from the master"
    } else {
        return Ok(());
    };
    batcher.report_loss(Loss::UnseenKeys, reason.to_owned())
}

/// Reports the keys that Redis has evicted during the import, which neither server may have now.
pub(super) fn report_evictions(count: u64, batcher: &mut Batcher) -> anyhow::Result<()> {
    if count == 0 {
        return Ok(());
    }

    let plural = if count == 1 { "" } else { "s" };
    let reason = format!(
        "Redis has evicted {count} key{plural} during the import, which the copy may lack; raise \
         its maxmemory"
    );
    batcher.report_loss(Loss::EvictedKeys, reason)
}

fn fork_with_member_expiries(source: &mut RedisSource) -> anyhow::Result<Option<&'static str>> {
    // KeyDB's HELLO equals that of Redis.
    if !source.info.is_available() && source.connection.has_command("EXPIREMEMBER")? {
        return Ok(Some("KeyDB"));
    }
    Ok(source.info.fork_with_member_expiries())
}

pub(super) fn is_cluster_node(
    connection: &mut RedisConnection,
    info: &ServerInfo,
) -> anyhow::Result<bool> {
    if let Some(mode) = info.mode() {
        return Ok(mode == "cluster");
    }

    // Without HELLO, the server is older than Redis 6, whose clusters have only database 0.
    if connection.database.unwrap_or(0) != 0 {
        return Ok(false);
    }
    if let Err(error) = try_select(connection, 1)? {
        return Ok(error.contains("cluster mode"));
    }
    select(connection, 0)?;
    Ok(false)
}
