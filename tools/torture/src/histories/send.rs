//! Sends one operation of a history to a server and classifies its outcome as applied, not applied
//! or unknown.

use std::time::Duration;

use bytes::Bytes;
use kvstore_client::{Client, ClientError, DeleteOptions, EncodedItems, PutOptions, WriteOutcome};
use kvstore_types::{Condition as ClientCondition, Key, MediaType, Revision, Ttl};
use rand::RngExt as _;

use super::choose::LEASE_SECONDS;
use super::record::RecordingState;
use crate::linear::{OperationOutcome, RegisterCall, RegisterCondition};
use crate::random;
use crate::value;

/// The request timeout. A request that times out has an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) async fn send(
    shared: &RecordingState,
    client: &Client,
    key: &Key,
    call: RegisterCall,
) -> OperationOutcome {
    let sent = async {
        match call {
            RegisterCall::Get => get(shared, client, key).await,
            RegisterCall::Put { value, condition, ttl } => {
                put(shared, client, key, value, options(value, condition, ttl)).await
            }
            RegisterCall::Delete { condition } => delete(client, key, condition).await,
            RegisterCall::Check { condition } => check(client, key, condition).await,
        }
    };
    let error = match tokio::time::timeout(REQUEST_TIMEOUT, sent).await {
        Ok(Ok(outcome)) => return outcome,
        Ok(Err(error)) => error,
        Err(_) => return OperationOutcome::Unknown,
    };
    match error {
        // A batch response does not report the current revision, so a failed check provides no
        // usable information.
        ClientError::ConditionFailed { .. } if matches!(call, RegisterCall::Check { .. }) => {
            return OperationOutcome::NotApplied;
        }
        ClientError::ConditionFailed { current, .. } => {
            return OperationOutcome::PreconditionFailed {
                current: current.map(|revision| revision.0),
            };
        }
        ClientError::Refused { .. }
        | ClientError::Untrusted { .. }
        | ClientError::Address(_)
        | ClientError::BadAnswer(_) => {
            shared.report_invalid(format!("{}: {call}: {error}", key.as_str()));
        }
        ClientError::Connect { .. }
        | ClientError::Interrupted { .. }
        | ClientError::Failed { .. } => {}
    }
    match error.outcome() {
        WriteOutcome::NotApplied => OperationOutcome::NotApplied,
        WriteOutcome::Unknown => OperationOutcome::Unknown,
    }
}

/// Reads the key, choosing randomly between the raw and JSON formats.
async fn get(
    shared: &RecordingState,
    client: &Client,
    key: &Key,
) -> Result<OperationOutcome, ClientError> {
    let read = if random::rng().random() {
        client.get_raw(key).await?.map(|entry| (entry.value, entry.version, entry.revision))
    } else {
        client.get(key).await?.map(|entry| {
            let bytes = entry.value.unwrap_or_default();
            let expected = value::author(&bytes).and_then(|(author, _)| media_type(author));
            if entry.content_type.as_deref() != expected.as_ref().map(MediaType::as_str) {
                shared.report_invalid(format!(
                    "{}: get: the media type is {:?}, but {expected:?} was stored",
                    key.as_str(),
                    entry.content_type
                ));
            }
            (bytes, entry.version, entry.revision)
        })
    };
    let Some((bytes, version, revision)) = read else {
        return Ok(OperationOutcome::NotFound);
    };
    let author = value::author(&bytes)
        .map(|(author, _)| author)
        .filter(|author| value_bytes(*author) == bytes);
    if author.is_none() {
        shared.report_invalid(format!(
            "{}: get: revision {revision} has {} bytes that no client wrote",
            key.as_str(),
            bytes.len()
        ));
    }
    Ok(OperationOutcome::Found { value: author.unwrap_or_default(), version, revision: revision.0 })
}

/// Returns the media type for a value. Every third value has one.
fn media_type(value: u64) -> Option<MediaType> {
    value.is_multiple_of(3).then(|| MediaType::new("application/x-tortured").ok()).flatten()
}

fn options(value: u64, condition: Option<RegisterCondition>, ttl: Option<u64>) -> PutOptions {
    let ttl = ttl.and_then(|_| Ttl::from_seconds(LEASE_SECONDS).ok());
    PutOptions {
        ttl,
        media_type: media_type(value),
        condition: condition.map(client_condition),
        ..PutOptions::default()
    }
}

async fn put(
    shared: &RecordingState,
    client: &Client,
    key: &Key,
    value: u64,
    options: PutOptions,
) -> Result<OperationOutcome, ClientError> {
    let stored = client.put(key, value_bytes(value), &options).await?;
    if stored.created != (stored.entry.version == 1) {
        shared.report_invalid(format!(
            "{}: put: the version is {}, but created is {}",
            key.as_str(),
            stored.entry.version,
            stored.created
        ));
    }
    Ok(OperationOutcome::Stored {
        version: stored.entry.version,
        revision: stored.entry.revision.0,
    })
}

async fn delete(
    client: &Client,
    key: &Key,
    condition: Option<RegisterCondition>,
) -> Result<OperationOutcome, ClientError> {
    let options = DeleteOptions { condition: condition.map(client_condition), idempotency: None };
    Ok(if client.delete(key, &options).await? {
        OperationOutcome::Deleted
    } else {
        OperationOutcome::NotFound
    })
}

async fn check(
    client: &Client,
    key: &Key,
    condition: RegisterCondition,
) -> Result<OperationOutcome, ClientError> {
    let condition = match condition {
        RegisterCondition::Absent => "\"if_none_match\":\"*\"".to_owned(),
        RegisterCondition::Present => "\"if_match\":\"*\"".to_owned(),
        RegisterCondition::Revision(revision) => format!("\"if_match\":{revision}"),
    };
    let mut items = EncodedItems::default();
    items.push(format!("{{\"key\":{:?},\"check\":true,{condition}}}", key.as_str()).as_bytes());
    client.batch_encoded(&items, None).await.map(|_| OperationOutcome::CheckPassed)
}

/// Returns the bytes for a value. Most values are short, but some are large enough to be stored
/// separately from their keys.
fn value_bytes(value: u64) -> Bytes {
    value::value(value, 0, if value.is_multiple_of(7) { 5_000 } else { 40 })
}

fn client_condition(condition: RegisterCondition) -> ClientCondition {
    match condition {
        RegisterCondition::Absent => ClientCondition::Absent,
        RegisterCondition::Present => ClientCondition::Present,
        RegisterCondition::Revision(revision) => ClientCondition::Revision(Revision(revision)),
    }
}
