//! Executes a single benchmark operation through the client.

use bytes::Bytes;
use kvstore_client::{Client, ClientError, PageQuery, PutOptions};
use kvstore_types::{Condition, Key};
use rand::RngExt;

use super::{distribution::KeyChooser, records::BenchRecords, workload::OperationKind};

/// The maximum number of entries that a scan requests.
const SCAN_ENTRIES_MAX: usize = 100;
/// The maximum number of attempts for a read-modify-write.
const ATTEMPTS_MAX: u64 = 100;

/// The counters of a successful operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OperationCounts {
    /// The number of read-modify-write retries caused by conflicting writes.
    pub(super) retries: u64,
    /// The number of entries that a scan returned.
    pub(super) entries: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OperationFailure {
    /// The label under which this failure is counted.
    pub(super) kind: String,
    pub(super) text: String,
    pub(super) retries: u64,
}

/// Chooses a record and performs one operation on it.
pub(super) async fn perform(
    kind: OperationKind,
    client: &Client,
    records: &BenchRecords,
    chooser: &KeyChooser,
    random: &mut impl RngExt,
) -> Result<OperationCounts, OperationFailure> {
    let number = if kind == OperationKind::Insert {
        records.allocate_number()
    } else {
        chooser.draw(records.count(), random)
    };
    let key = records.key(number)?;

    match kind {
        OperationKind::Read => {
            client.get_raw(&key).await?.ok_or_else(|| OperationFailure::not_found(&key))?;
            Ok(OperationCounts::default())
        }
        OperationKind::Update | OperationKind::Insert => {
            client.put(&key, records.value(random), &PutOptions::default()).await?;
            Ok(OperationCounts::default())
        }
        OperationKind::Scan => scan(client, key, records, random).await,
        OperationKind::ReadModifyWrite => read_modify_write(client, &key, records, random).await,
    }
}

/// Reads one page with a random number of records, starting at `start`.
async fn scan(
    client: &Client,
    start: Key,
    records: &BenchRecords,
    random: &mut impl RngExt,
) -> Result<OperationCounts, OperationFailure> {
    let query = PageQuery {
        start: Some(start),
        prefix: Some(records.prefix().to_owned()),
        page_entries_max: Some(random.random_range(1..=SCAN_ENTRIES_MAX)),
        ..PageQuery::default()
    };
    let entries = client.pages(&query).next_page().await?.unwrap_or_default();
    Ok(OperationCounts { entries: entries.len() as u64, retries: 0 })
}

/// Reads a record and writes it conditionally, retrying after a conflicting write.
async fn read_modify_write(
    client: &Client,
    key: &Key,
    records: &BenchRecords,
    random: &mut impl RngExt,
) -> Result<OperationCounts, OperationFailure> {
    let mut retries = RetryCounter::default();
    loop {
        let attempt = attempt(client, key, records.value(random)).await;
        if let NextStep::Finish(result) = retries.record_attempt(attempt) {
            return result;
        }
    }
}

/// The outcome of one read-modify-write attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadModifyWriteOutcome {
    Succeeded,
    Conflict,
}

async fn attempt(
    client: &Client,
    key: &Key,
    value: Bytes,
) -> Result<ReadModifyWriteOutcome, OperationFailure> {
    let read = client.get_raw(key).await?.ok_or_else(|| OperationFailure::not_found(key))?;
    let options =
        PutOptions { condition: Some(Condition::Revision(read.revision)), ..PutOptions::default() };

    match client.put(key, value, &options).await {
        Ok(_) => Ok(ReadModifyWriteOutcome::Succeeded),
        Err(ClientError::ConditionFailed { .. }) => Ok(ReadModifyWriteOutcome::Conflict),
        Err(error) => Err(error.into()),
    }
}

/// Counts the retries caused by conflicting writes.
#[derive(Default)]
struct RetryCounter {
    retries: u64,
}

enum NextStep {
    Retry,
    Finish(Result<OperationCounts, OperationFailure>),
}

impl RetryCounter {
    fn record_attempt(
        &mut self,
        attempt: Result<ReadModifyWriteOutcome, OperationFailure>,
    ) -> NextStep {
        let retries = self.retries;
        let is_last_attempt = retries + 1 >= ATTEMPTS_MAX;

        let result = match attempt {
            Ok(ReadModifyWriteOutcome::Succeeded) => Ok(OperationCounts { retries, entries: 0 }),
            Ok(ReadModifyWriteOutcome::Conflict) if is_last_attempt => {
                Err(OperationFailure::too_many_conflicts(retries))
            }
            Ok(ReadModifyWriteOutcome::Conflict) => {
                self.retries += 1;
                return NextStep::Retry;
            }
            Err(failure) => Err(OperationFailure { retries, ..failure }),
        };
        NextStep::Finish(result)
    }
}

impl OperationFailure {
    fn too_many_conflicts(retries: u64) -> Self {
        let text = format!(
            "gave up after {ATTEMPTS_MAX} write conflicts; use fewer connections or more records"
        );
        Self { kind: "condition failed".into(), text, retries }
    }

    fn not_found(key: &Key) -> Self {
        let text = format!(
            "the record {:?} does not exist; it was deleted, or fewer records were loaded than \
             --records specifies",
            key.as_str()
        );
        Self { kind: "absent".into(), text, retries: 0 }
    }
}

impl From<ClientError> for OperationFailure {
    fn from(error: ClientError) -> Self {
        let kind = if let Some(status) = error.status() {
            format!("HTTP {status}")
        } else {
            match error {
                ClientError::Connect { .. } => "no connection".to_owned(),
                ClientError::Interrupted { .. } => "connection broke".to_owned(),
                _ => "wrong answer".to_owned(),
            }
        };
        Self { kind, text: error.to_string(), retries: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(
        mut outcomes: impl FnMut(u64) -> Result<ReadModifyWriteOutcome, OperationFailure>,
    ) -> Result<OperationCounts, OperationFailure> {
        let mut retries = RetryCounter::default();
        (1..)
            .find_map(|attempt| match retries.record_attempt(outcomes(attempt)) {
                NextStep::Retry => None,
                NextStep::Finish(result) => Some(result),
            })
            .expect("the retries terminate")
    }

    #[test]
    fn conflicting_write_is_retried_and_counted() {
        let conflict_until = |last: u64| {
            move |attempt| {
                Ok(if attempt < last {
                    ReadModifyWriteOutcome::Conflict
                } else {
                    ReadModifyWriteOutcome::Succeeded
                })
            }
        };
        assert_eq!(run(conflict_until(1)), Ok(OperationCounts { retries: 0, entries: 0 }));
        assert_eq!(run(conflict_until(4)), Ok(OperationCounts { retries: 3, entries: 0 }));
        let exhausted = run(conflict_until(u64::MAX)).expect_err("every attempt conflicts");
        assert_eq!(
            (exhausted.kind.as_str(), exhausted.retries),
            ("condition failed", ATTEMPTS_MAX - 1)
        );
    }

    #[test]
    fn error_stops_retries_and_keeps_the_retry_count() {
        let key = Key::new("k").expect("a key");
        let failed = run(|attempt| {
            if attempt < 3 {
                Ok(ReadModifyWriteOutcome::Conflict)
            } else {
                Err(OperationFailure::not_found(&key))
            }
        });
        let failed = failed.expect_err("the key does not exist");
        assert_eq!((failed.kind.as_str(), failed.retries), ("absent", 2));
    }
}
