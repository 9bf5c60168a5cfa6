//! Adapts the text of the statements to a store that routes requests to the workers of Citus.
//!
//! A shard is an ordinary table on its worker, so it gets the statements for plain PostgreSQL with
//! two changes. They name the shard's tables, and their first condition calls the guard `kv_enter`.

use std::borrow::Cow;

use super::qualifier::is_separator;

/// The tables for which statements are prepared.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum TableLayout {
    /// The tables of a store without routing to workers.
    Plain,
    /// The coordinator's tables in a store with such routing, whose idempotency records have routes.
    Routed,
    /// A worker, before a shard has been chosen.
    Worker,
    Shard(ShardTables),
}

/// The two tables of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ShardTables {
    /// The quoted name of their schema.
    pub(crate) schema: String,
    /// Citus's number for the shard of `kv`.
    pub(crate) entries: i64,
    /// Its number for the shard of `kv_requests` that has the same range of hashes.
    pub(crate) records: i64,
}

impl TableLayout {
    /// Returns the text of the statement `name`, or `None` if it cannot be used on these tables.
    pub(super) fn text_of(&self, name: &str, sql: &'static str) -> Option<Cow<'static, str>> {
        match (self, name) {
            (Self::Routed, "read_idempotency") => {
                Some(include_str!("../sql/read_one_routed_idempotency.sql").into())
            }
            (Self::Routed, "upsert_idempotency") => {
                Some(include_str!("../sql/upsert_one_routed_idempotency.sql").into())
            }
            (Self::Plain | Self::Routed, _) => Some(sql.into()),
            (Self::Worker | Self::Shard(_), "clock") => {
                Some(without_coordinator_tables(sql).into())
            }
            (Self::Worker, _) => None,
            (Self::Shard(tables), _) => tables.text_of(name, sql).map(Cow::Owned),
        }
    }
}

impl ShardTables {
    fn text_of(&self, name: &str, sql: &'static str) -> Option<String> {
        match name {
            // A client or the sweeper acts on the results of these, so they must not be stale.
            "read" | "read_small" | "read_header" | "read_shared" | "confirm"
            | "page_values_at" | "headers" | "lock_rows" | "upsert" | "upsert_autocommit"
            | "first_expiry" | "reclaim" | "remove_idempotency" => Some(self.guarded(sql)),
            "read_idempotency" => {
                Some(self.guarded(include_str!("../sql/read_routed_idempotency.sql")))
            }
            "upsert_idempotency" => {
                Some(self.guarded(include_str!("../sql/upsert_routed_idempotency.sql")))
            }

            "allocate_revisions" => Some(self.renamed(include_str!("../sql/shard_clock.sql"))),
            "lock_keys" | "held_key_locks" | "idempotency_cutoff" => Some(self.renamed(sql)),
            _ => None,
        }
    }

    /// PostgreSQL evaluates the subquery once, before it reads or writes any row.
    fn guarded(&self, sql: &str) -> String {
        let guard = format!("WHERE (SELECT {}.kv_enter({})) AND ", self.schema, self.entries);
        let (before, after) = sql.split_at(first_condition(sql));
        self.renamed(before) + &guard + &self.renamed(after.trim_start_matches("WHERE "))
    }

    /// Replaces each table with its shard, under the table's name as an alias.
    fn renamed(&self, sql: &str) -> String {
        let mut renamed = String::with_capacity(sql.len());
        for token in sql.split_inclusive(is_separator) {
            let name = token.trim_end_matches(is_separator);
            let separator = token.trim_start_matches(name);
            let shard = match name {
                // A dot follows the alias in a column reference.
                "kv" if separator != "." => self.entries,
                "kv_requests" if separator != "." => self.records,
                _ => {
                    renamed += token;
                    continue;
                }
            };

            let table = format!("{}.{name}_{shard}", self.schema);
            let is_in_literal = separator == "'";
            if is_in_literal {
                renamed += &table.replace('\'', "''");
            } else {
                renamed += &format!("{table} AS {name}");
            }
            renamed += separator;
        }
        renamed
    }
}

/// Returns the position of the first `WHERE` outside a comment. Without one, the guard lands at the
/// end, where it is a syntax error.
fn first_condition(sql: &str) -> usize {
    let mut offset = 0;
    for line in sql.split_inclusive('\n') {
        if !line.trim_start().starts_with("--")
            && let Some(position) = line.find("WHERE ")
        {
            return offset + position;
        }
        offset += line.len();
    }
    offset
}

/// Replaces the saved time and the sequence with zeros, for a worker.
pub(crate) fn without_coordinator_tables(sql: &str) -> String {
    sql.replace("(SELECT value FROM kv_meta WHERE name = 'store_time')", "0::bigint")
        .replace("'kv_revision'::regclass", "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_names_the_shard_and_calls_the_guard_first() {
        let tables = ShardTables { schema: "\"it's kv\"".into(), entries: 7, records: 8 };
        assert_eq!(
            tables.guarded(
                "-- WHERE comes later.\nSELECT kv.key, 'kv'::regclass FROM kv WHERE key IN \
                 (SELECT key FROM kv_requests WHERE kv_requests.stamp = 1)"
            ),
            "-- WHERE comes later.\nSELECT kv.key, '\"it''s kv\".kv_7'::regclass FROM \
             \"it's kv\".kv_7 AS kv WHERE (SELECT \"it's kv\".kv_enter(7)) AND key IN (SELECT key \
             FROM \"it's kv\".kv_requests_8 AS kv_requests WHERE kv_requests.stamp = 1)"
        );
    }
}
