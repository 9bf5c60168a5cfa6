//! Reads from Citus's catalog which worker stores each range of hashes.

use std::{fmt, ops::RangeInclusive};

use kvstore_storage::PART_PREFIX;
use kvstore_types::limits::IDEMPOTENCY_KEPT_SECONDS;
use tokio_postgres::{Client, Row, types::Type};

use super::hash::hash_text;
use crate::database::{
    errors::connect::SchemaError, limits::LEGACY_ROUTE_TRIES_MAX, rows::bigint,
    schema::routing_marker::MARKER_NAME, statements::layout::ShardTables,
};

/// A legacy route has the prefix of parts, this letter and a number.
pub(super) const LEGACY_ROUTE_MARK: char = 'r';

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ShardMap {
    /// These are in the order of their hashes. Each hash belongs to exactly one of them.
    pub(super) placements: Vec<Placement>,
    pub(super) doubt: Option<Doubt>,
}

/// A reason to send all requests through the coordinator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Doubt {
    #[error("the database lacks the function kv_lease; run `kvstore migrate`")]
    NoLeaseFunction,
    /// Such a worker neither gets the lock of a move nor knows its shards, so the guard is useless.
    #[error(
        "the worker {0} lacks Citus's metadata; run SELECT start_metadata_sync_to_all_nodes() on \
         the coordinator"
    )]
    NoMetadata(String),
    /// The guard does not notice a promotion.
    #[error("a worker has a clone; promote the clone or remove it")]
    HasClone,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WorkerAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

impl fmt::Display for WorkerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) hashes: RangeInclusive<i32>,
    pub(super) tables: ShardTables,
    pub(super) worker: WorkerAddress,
    /// Citus names a shard's lock after this number and the shard's position.
    colocation: i64,
    old_records: OldRecords,
}

/// Whether a shard has the idempotency records from before the store's switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OldRecords {
    Copied,
    /// A split has created the shard since they were copied.
    Missing,
    Expired,
}

impl Placement {
    /// Returns the legacy route (`writes/records.rs`) under which the shard's writes find the old
    /// records, unless those have expired. A shard without copies uses the first route, which belongs
    /// to another shard.
    pub(super) fn legacy_route(&self) -> Option<String> {
        let own_route = match self.old_records {
            OldRecords::Copied => self.own_legacy_route(),
            OldRecords::Missing => None,
            OldRecords::Expired => return None,
        };
        Some(own_route.unwrap_or_else(|| legacy_route(0)))
    }

    /// Returns the route for the shard's copies. No client can write such a key, and it depends only
    /// on the range, so it stays the same when the shard moves. A very narrow range has none.
    pub(super) fn own_legacy_route(&self) -> Option<String> {
        (0..LEGACY_ROUTE_TRIES_MAX).map(legacy_route).find(|route| self.contains(route))
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.hashes.contains(&hash_text(key))
    }

    fn from_row(row: &Row) -> Result<Self, SchemaError> {
        let port: i32 = row.try_get(5)?;
        let port =
            port.try_into().map_err(|_| cannot_route(format!("a worker has port {port}")))?;

        let records: Option<i64> = row.try_get(3)?;
        let tables = ShardTables {
            schema: row.try_get(7)?,
            entries: row.try_get(2)?,
            records: records.ok_or_else(|| {
                cannot_route("kv_requests is not colocated with kv; run `kvstore migrate`")
            })?,
        };

        let old_records = match (row.try_get(8)?, row.try_get(9)?) {
            (true, _) => OldRecords::Expired,
            (false, true) => OldRecords::Copied,
            (false, false) => OldRecords::Missing,
        };
        Ok(Self {
            hashes: row.try_get(0)?..=row.try_get(1)?,
            tables,
            worker: WorkerAddress { host: row.try_get(4)?, port },
            colocation: row.try_get(6)?,
            old_records,
        })
    }
}

pub(super) async fn load_map(client: &Client) -> Result<ShardMap, SchemaError> {
    let (placements, doubt) = tokio::try_join!(load_placements(client), load_doubt(client))?;
    Ok(ShardMap { placements, doubt })
}

async fn load_doubt(client: &Client) -> Result<Option<Doubt>, SchemaError> {
    let row = client.query_typed_one(include_str!("../sql/routing_doubts.sql"), &[]).await?;
    Ok(match (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?) {
        (true, ..) => Some(Doubt::NoLeaseFunction),
        (_, Some(worker), _) => Some(Doubt::NoMetadata(worker)),
        (.., true) => Some(Doubt::HasClone),
        (false, None, false) => None,
    })
}

async fn load_placements(client: &Client) -> Result<Vec<Placement>, SchemaError> {
    let (sql, kept) = (include_str!("../sql/shard_map.sql"), bigint(IDEMPOTENCY_KEPT_SECONDS));
    let rows = client.query_typed(sql, &[(&kept, Type::INT8), (&MARKER_NAME, Type::TEXT)]).await?;
    let mut placements = rows.iter().map(Placement::from_row).collect::<Result<Vec<_>, _>>()?;
    placements.sort_by_key(|placement| *placement.hashes.start());

    let mut next_hash = i64::from(i32::MIN);
    for Placement { hashes, .. } in &placements {
        if i64::from(*hashes.start()) < next_hash {
            return Err(cannot_route("a shard has several placements"));
        }
        if i64::from(*hashes.start()) > next_hash {
            break;
        }
        next_hash = i64::from(*hashes.end()) + 1;
    }

    if next_hash <= i64::from(i32::MAX) {
        return Err(cannot_route(format!(
            "no active worker has the shard for the hash {next_hash}"
        )));
    }
    Ok(placements)
}

fn legacy_route(number: u32) -> String {
    format!("{PART_PREFIX}{LEGACY_ROUTE_MARK}{number}")
}

fn cannot_route(reason: impl Into<String>) -> SchemaError {
    SchemaError::CannotRoute(reason.into())
}

#[cfg(test)]
mod tests {
    use kvstore_testkit::PostgresServer;
    use tokio_postgres::NoTls;

    use super::{super::hash::check_hash, *};

    /// Two shards on two workers, in the tables of Citus's catalog. The first worker has a standby.
    const CATALOG: &str = "CREATE TABLE kv (); CREATE TABLE kv_requests ();
        CREATE TABLE pg_dist_shard (logicalrelid regclass, shardid bigint, shardminvalue text, shardmaxvalue text);
        INSERT INTO pg_dist_shard VALUES ('kv', 2, '0', '2147483647'), ('kv', 1, '-2147483648', '-1'),
            ('kv_requests', 4, '0', '2147483647'), ('kv_requests', 3, '-2147483648', '-1');
        CREATE TABLE pg_dist_partition AS SELECT DISTINCT logicalrelid, 1 AS colocationid FROM pg_dist_shard;
        CREATE TABLE refinery_schema_history AS SELECT 'worker_routing' AS name, now()::text AS applied_on;
        CREATE FUNCTION kv_lease(bigint[]) RETURNS boolean RETURN true;
        CREATE TABLE pg_dist_placement (shardid bigint, groupid int);
        INSERT INTO pg_dist_placement VALUES (1, 1), (2, 2), (3, 1), (4, 2);
        CREATE TABLE pg_dist_node (groupid int, nodename text, nodeport int, noderole text,
            hasmetadata bool DEFAULT true, metadatasynced bool DEFAULT true, isactive bool DEFAULT true,
            nodeisclone bool DEFAULT false);
        INSERT INTO pg_dist_node VALUES (1, 'one', 1, 'primary'), (1, 'standby', 1, 'secondary'),
            (2, 'two', 2, 'primary')";

    async fn connect() -> Client {
        let url = PostgresServer::shared().unwrap().create_database().unwrap();
        let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        client
    }

    #[tokio::test]
    async fn hash_is_that_of_postgresql() {
        let client = connect().await;
        check_hash(&client, "hashtext").await.unwrap();
        assert!(check_hash(&client, "length").await.is_err());

        let sql = "SELECT key, hashtext(key) FROM generate_series(1, 5000) AS n, \
            left(repeat(md5(n::text) || chr(n + 127), 9), n % 256) AS key";
        for row in client.query(sql, &[]).await.unwrap() {
            assert_eq!(hash_text(row.get(0)), row.get::<_, i32>(1), "{}", row.get::<_, &str>(0));
        }
    }

    #[tokio::test]
    async fn map_has_exactly_one_worker_for_every_hash() {
        let client = connect().await;
        client.batch_execute(CATALOG).await.unwrap();
        let map = load_map(&client).await.unwrap().placements;
        let describe =
            |it: &Placement| (it.tables.entries, it.tables.records, it.worker.to_string());
        assert_eq!(
            Vec::from_iter(map.iter().map(describe)),
            [(1, 3, "one:1".into()), (2, 4, "two:2".into())]
        );

        for (change, reason) in [
            ("UPDATE pg_dist_node SET isactive = false WHERE groupid = 1", "hash -2147483648"),
            ("DELETE FROM pg_dist_placement WHERE shardid = 2", "hash 0"),
            ("UPDATE pg_dist_shard SET shardminvalue = '5' WHERE shardid IN (2, 4)", "hash 0"),
            ("INSERT INTO pg_dist_placement VALUES (1, 2), (3, 2)", "several placements"),
            ("DELETE FROM pg_dist_shard WHERE shardid = 4", "not colocated"),
            ("UPDATE pg_dist_placement SET groupid = 1 WHERE shardid = 4", "not colocated"),
            ("UPDATE pg_dist_partition SET colocationid = logicalrelid::int", "not colocated"),
        ] {
            client.batch_execute(&format!("BEGIN; {change}")).await.unwrap();
            let error = load_map(&client).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{change}: {error}");
            client.batch_execute("ROLLBACK").await.unwrap();
        }
    }

    async fn map_after(client: &Client, change: &str) -> ShardMap {
        client.batch_execute(&format!("BEGIN; {change}")).await.unwrap();
        let map = load_map(client).await.unwrap();
        client.batch_execute("ROLLBACK").await.unwrap();
        map
    }

    #[tokio::test]
    async fn map_names_its_doubts() {
        let client = connect().await;
        client.batch_execute(CATALOG).await.unwrap();
        for (change, doubt) in [
            ("UPDATE pg_dist_node SET metadatasynced = false", None),
            ("UPDATE pg_dist_node SET hasmetadata = false WHERE noderole = 'secondary'", None),
            ("DROP FUNCTION kv_lease", Some(Doubt::NoLeaseFunction)),
            (
                "UPDATE pg_dist_node SET hasmetadata = false",
                Some(Doubt::NoMetadata("one:1".into())),
            ),
            ("INSERT INTO pg_dist_node (nodeisclone) VALUES (true)", Some(Doubt::HasClone)),
        ] {
            assert_eq!(map_after(&client, change).await.doubt, doubt, "{change}");
        }
    }

    #[tokio::test]
    async fn shard_without_copies_of_the_old_records_uses_the_first_route() {
        let client = connect().await;
        client.batch_execute(CATALOG).await.unwrap();
        let map = load_map(&client).await.unwrap();
        for placement in &map.placements {
            assert!(placement.contains(&placement.legacy_route().unwrap()));
            let narrow = Placement { hashes: 7..=7, ..placement.clone() };
            assert_eq!(narrow.legacy_route(), Some(legacy_route(0)));
        }

        for (change, route) in [
            ("UPDATE pg_dist_shard SET shardid = shardid", Some(legacy_route(0))),
            ("UPDATE refinery_schema_history SET applied_on = now() - interval '25h'", None),
        ] {
            for placement in map_after(&client, change).await.placements {
                assert_eq!(placement.legacy_route(), route, "{change}");
            }
        }
    }
}
