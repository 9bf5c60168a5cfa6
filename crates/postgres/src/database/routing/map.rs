//! Reads from Citus's catalog which worker stores each range of hashes.

use std::{fmt, ops::RangeInclusive};

use kvstore_storage::PART_PREFIX;
use tokio_postgres::{Client, Row};

use super::hash::hash_text;
use crate::database::{errors::connect::SchemaError, statements::layout::ShardTables};

/// A legacy route has the prefix of parts, this letter and a number.
pub(super) const LEGACY_ROUTE_MARK: char = 'r';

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
}

impl Placement {
    /// Returns the shard's legacy route (`writes/records.rs`). No client can write such a key, and it
    /// depends only on the range, so it stays the same when the shard moves.
    pub(super) fn legacy_route(&self) -> String {
        let mut routes =
            (0_u64..).map(|number| format!("{PART_PREFIX}{LEGACY_ROUTE_MARK}{number}"));
        routes.find(|route| self.hashes.contains(&hash_text(route))).unwrap_or_default()
    }

    fn from_row(row: &Row) -> Result<Self, SchemaError> {
        let port: i32 = row.try_get(5)?;
        let port =
            port.try_into().map_err(|_| cannot_route(format!("a worker has port {port}")))?;
        let worker = WorkerAddress { host: row.try_get(4)?, port };

        // Without the metadata, a worker would neither get the lock of a move nor know its shards.
        let has_metadata: bool = row.try_get(6)?;
        if !has_metadata {
            return Err(cannot_route(format!(
                "the worker {worker} lacks Citus's metadata; run SELECT \
                 start_metadata_sync_to_all_nodes() on the coordinator"
            )));
        }

        // The coordinator shows a move as committed before it has told the workers, and only then do
        // its other sessions learn of it. Their reads would miss a direct write to the new worker.
        let is_move_ending: bool = row.try_get(8)?;
        if is_move_ending {
            return Err(SchemaError::Transient("the move of a shard has not ended yet".into()));
        }

        let records: Option<i64> = row.try_get(3)?;
        let tables = ShardTables {
            schema: row.try_get(7)?,
            entries: row.try_get(2)?,
            records: records.ok_or_else(|| {
                cannot_route("kv_requests is not colocated with kv; run `kvstore migrate`")
            })?,
        };
        Ok(Self { hashes: row.try_get(0)?..=row.try_get(1)?, tables, worker })
    }
}

/// Returns the placements in the order of their hashes. Each hash belongs to exactly one of them.
pub(super) async fn load_map(client: &Client) -> Result<Vec<Placement>, SchemaError> {
    let rows = client.query_typed(include_str!("../sql/shard_map.sql"), &[]).await?;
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
        CREATE TABLE pg_dist_placement (shardid bigint, groupid int);
        INSERT INTO pg_dist_placement VALUES (1, 1), (2, 2), (3, 1), (4, 2);
        CREATE TABLE pg_dist_node (groupid int, nodename text, nodeport int, noderole text,
            hasmetadata bool DEFAULT true, metadatasynced bool DEFAULT true, isactive bool DEFAULT true);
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
        let map = load_map(&client).await.unwrap();
        let describe =
            |it: &Placement| (it.tables.entries, it.tables.records, it.worker.to_string());
        assert_eq!(
            Vec::from_iter(map.iter().map(describe)),
            [(1, 3, "one:1".into()), (2, 4, "two:2".into())]
        );
        for placement in &map {
            assert!(placement.hashes.contains(&hash_text(&placement.legacy_route())));
        }

        for (change, reason) in [
            ("UPDATE pg_dist_node SET isactive = false WHERE groupid = 1", "hash -2147483648"),
            ("DELETE FROM pg_dist_placement WHERE shardid = 2", "hash 0"),
            ("UPDATE pg_dist_shard SET shardminvalue = '5' WHERE shardid IN (2, 4)", "hash 0"),
            ("INSERT INTO pg_dist_placement VALUES (1, 2)", "several placements"),
            ("DELETE FROM pg_dist_shard WHERE shardid = 4", "not colocated"),
            ("UPDATE pg_dist_node SET metadatasynced = false", "lacks Citus's metadata"),
        ] {
            client.batch_execute(&format!("BEGIN; {change}")).await.unwrap();
            let error = load_map(&client).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{change}: {error}");
            client.batch_execute("ROLLBACK").await.unwrap();
        }
    }
}
