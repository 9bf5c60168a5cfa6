//! Reads several keys as of one point in time.
//!
//! The first query returns the headers and the small values. Larger values are read by a second
//! query after memory has been reserved for them. If a key changes between the queries, the read
//! starts over and lets the first query return larger values. One query is then enough, so a busy
//! key cannot make the read fail repeatedly.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use kvstore_storage::{
    Budget, EngineError, RejectionReason, ReservedRead, ResponseReservation, StoreError,
};
use kvstore_types::{Entry, Key, limits::INLINE_VALUE_BYTES_MAX};
use tokio_postgres::Row;

use crate::database::{
    errors::query::QueryError,
    expiry::{
        confirmation::{Confirmation, ExpiryConfirmer, JustExpired},
        visibility::{RowVisibility, visibility_of},
    },
    limits::DATABASE_ATTEMPTS_MAX,
    pool::{
        ConnectionPool,
        connection::{SqlParameters, with_response_timeout},
        pooled_connection::PooledConnection,
        retried,
    },
    rows::{self, ENTRY_CLOCK, ENTRY_VALUE, bigint},
    statements::{SqlQuery, Statements},
    store_clock::{ClockReading, PostgresStoreClock},
};

/// Where the queries of a read run.
pub(crate) enum ReadSource<'a> {
    /// On any connection from the pool.
    Pool,
    /// In the open transaction of a snapshot, which has a `time` if it is a lasting one.
    Snapshot { pooled: &'a mut PooledConnection, time: Option<ClockReading> },
}

impl ReadSource<'_> {
    const fn fixed_time(&self) -> Option<ClockReading> {
        match self {
            Self::Pool => None,
            Self::Snapshot { time, .. } => *time,
        }
    }
}

/// The rows of a read, without those of missing keys.
struct ClassifiedRows {
    live: HashMap<Key, Entry>,
    /// The keys that count as missing once `confirm_expired` has found them unchanged.
    just_expired: JustExpired,
    /// The live keys whose media types must be verified against their values (`json_tag.rs`).
    unverified: Vec<Key>,
}

#[derive(PartialEq, Eq)]
enum LargeValues {
    AllRead,
    /// An entry has changed since its header was read.
    Outdated,
}

pub(crate) struct MultiKeyReader {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    confirmer: Arc<ExpiryConfirmer>,
    budget: Budget,
}

impl MultiKeyReader {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        confirmer: &Arc<ExpiryConfirmer>,
        budget: &Budget,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            confirmer: Arc::clone(confirmer),
            budget: budget.clone(),
        }
    }

    /// Only the first `value_count` keys need their values if those are large.
    pub(crate) async fn read(
        &self,
        keys: &[Key],
        value_count: usize,
        mut source: ReadSource<'_>,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        if keys.is_empty() {
            return Ok(ResponseReservation::new(&self.budget).attach(Vec::new()));
        }

        let names: Vec<_> = keys.iter().map(Key::as_str).collect();
        // The first query returns the values up to this size.
        let mut inline_max = bigint(INLINE_VALUE_BYTES_MAX as u64);
        // The memory from the previous attempt covers the larger values that a retry reads at once.
        let mut previous_reservation = None;

        for _ in 0..DATABASE_ATTEMPTS_MAX {
            let rows = self
                .query_in(&mut source, |statements| &statements.read_small, &[&names, &inline_max])
                .await?;
            let ClassifiedRows { mut live, just_expired, unverified } =
                self.classify_rows(rows, source.fixed_time())?;
            let needed = keys.iter().take(value_count).chain(&unverified);
            let unread = keys_without_values(needed, &live);

            drop(previous_reservation.take());
            let reservation = self.reserve_for_entries(keys, &live, &unread)?;

            if self.confirmer.confirm_expired(&just_expired).await? == Confirmation::AllExpired
                && self.read_large_values(&mut live, &unread, &mut source).await?
                    == LargeValues::AllRead
            {
                let entries = keys.iter().map(|key| live.get(key).cloned()).collect();
                return Ok(reservation.attach(entries));
            }

            // Let the retry read each value at once, even if it has doubled in size by then.
            for entry in unread.iter().filter_map(|key| live.get(*key)) {
                inline_max = inline_max.max(bigint(entry.header.value_len * 2));
            }
            previous_reservation = Some(reservation);
        }

        Err(RejectionReason::Contention.into())
    }

    async fn query_in(
        &self,
        source: &mut ReadSource<'_>,
        statement: impl Fn(&Statements) -> &SqlQuery,
        parameters: &SqlParameters<'_>,
    ) -> Result<Vec<Row>, StoreError> {
        match source {
            ReadSource::Pool => {
                retried!(self.pool, pooled => pooled.query(statement(&pooled.statements), parameters))
            }
            ReadSource::Snapshot { pooled, .. } => {
                let result =
                    with_response_timeout(pooled.query(statement(&pooled.statements), parameters))
                        .await;
                pooled.check_result(result).map_err(QueryError::into_store_error)
            }
        }
    }

    /// Separates rows into live entries and recently expired keys.
    fn classify_rows(
        &self,
        rows: Vec<Row>,
        fixed_time: Option<ClockReading>,
    ) -> Result<ClassifiedRows, StoreError> {
        // Use one time for all rows, which is not earlier than the time at which any of them was
        // read. A database clock of 0 gives a lower bound to start from.
        let mut now = self.clock.at(0);
        for row in &rows {
            now = now.max(self.clock.at(rows::column(row, ENTRY_CLOCK)?));
        }

        let mut live = HashMap::with_capacity(rows.len());
        let mut just_expired = JustExpired::default();
        let mut unverified = Vec::new();
        for row in rows {
            let key = rows::key(&row)?;
            let stored = rows::stored(&row)?;
            match visibility_of(&stored, fixed_time.unwrap_or(now)) {
                RowVisibility::Live => {
                    if rows::needs_value(&row, &stored.header)? {
                        unverified.push(key.clone());
                    }
                    let value = rows::value_if_read(&row, ENTRY_VALUE, &stored.header)?;
                    live.insert(key.clone(), rows::entry(&row, key, stored.header, value)?);
                }
                RowVisibility::Missing => {}
                RowVisibility::JustExpired if fixed_time.is_some() => {}
                RowVisibility::JustExpired => just_expired.add(key, &stored.header),
            }
        }

        Ok(ClassifiedRows { live, just_expired, unverified })
    }

    fn reserve_for_entries(
        &self,
        keys: &[Key],
        live: &HashMap<Key, Entry>,
        unread: &HashSet<&Key>,
    ) -> Result<ResponseReservation, EngineError> {
        let mut reservation = ResponseReservation::new(&self.budget);
        for entry in keys.iter().filter_map(|key| live.get(key)) {
            let gets_value = entry.value.is_some() || unread.contains(&entry.key);
            reservation.reserve(&entry.key, if gets_value { entry.header.value_len } else { 0 })?;
        }
        Ok(reservation)
    }

    /// Reads the `unread` values, which the first query has omitted.
    async fn read_large_values(
        &self,
        live: &mut HashMap<Key, Entry>,
        unread: &HashSet<&Key>,
        source: &mut ReadSource<'_>,
    ) -> Result<LargeValues, StoreError> {
        let missing = unread.iter().filter_map(|key| live.get(*key));
        let names: Vec<_> = missing.clone().map(|entry| entry.key.as_str().to_owned()).collect();
        let revisions: Vec<_> = missing.map(|entry| bigint(entry.header.revision.0)).collect();
        if names.is_empty() {
            return Ok(LargeValues::AllRead);
        }

        let rows = self
            .query_in(
                source,
                |statements| statements.values_at_revisions(self.pool.features().is_distributed()),
                &[&names, &revisions],
            )
            .await?;
        for row in &rows {
            if let Some(entry) = live.get_mut(&rows::key(row)?) {
                rows::add_value(entry, row)?;
            }
        }

        // The query omits the rows whose revision has changed.
        Ok(if rows.len() == names.len() { LargeValues::AllRead } else { LargeValues::Outdated })
    }
}

/// Returns those of the keys that are live, but whose values the first query has omitted.
fn keys_without_values<'a>(
    keys: impl Iterator<Item = &'a Key>,
    live: &HashMap<Key, Entry>,
) -> HashSet<&'a Key> {
    keys.filter(|key| live.get(*key).is_some_and(|entry| entry.value.is_none())).collect()
}
