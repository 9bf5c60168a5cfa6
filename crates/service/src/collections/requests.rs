//! Runs HTTP's operations on collections.
//!
//! A read first runs without a lock and is validated afterward. If the collection changed in the
//! meantime, the read is repeated under the key's lock, like a write. A follower forwards writes
//! and repeated reads to the leader, because only the leader's lock prevents a busy collection from
//! changing.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::{ForwardTopic, ForwardedRequest, RejectionReason};
use kvstore_types::{CollectionKind, Consistency, Entry, Key, Projection};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio_util::sync::CancellationToken;

use super::{
    collection::Collection,
    elements::{AppendElements, AppendOutcome, AppendStep, ElementsOutcome, read_page},
    head::CollectionHead,
};
use crate::{
    Caller, Permission, Service, ServiceError, Session, TransactionView, ViewError,
    limits::COMBINED_STEPS_MAX,
};

/// An operation on one collection. Its response is bytes, so that it can come from another node.
#[derive(Serialize, Deserialize)]
pub(super) enum CollectionRequest {
    /// Responds with a paged hash's header followed by its JSON object. The response is empty if
    /// the key holds anything else, or if the object would be too large.
    Document,
    /// Responds with an `ElementsOutcome`.
    Elements { cursor: Option<String>, limit: usize },
    /// Responds with an `AppendOutcome`.
    Append(AppendStep),
}

impl CollectionRequest {
    fn run(&self, view: &mut TransactionView, key: &Key) -> Result<Bytes, ViewError> {
        match self {
            Self::Document => document_with_header(view, key),
            Self::Elements { cursor, limit } => {
                let outcome = read_page(view, key, cursor.as_deref(), *limit)?;
                let bytes = match &outcome {
                    ElementsOutcome::Page(page) => page.elements.get().len(),
                    _ => 0,
                };
                Ok(view.reserve(bytes)?.attach(encode(&outcome)?))
            }
            Self::Append(append) => Ok(encode(&append.run(view, key)?)?),
        }
    }
}

impl Session<'_> {
    /// Reads up to `limit` elements of a collection.
    ///
    /// # Errors
    /// Fails if the permission is missing, the memory budget is exhausted, or the store fails.
    pub async fn read_elements(
        &self,
        key: &Key,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<ElementsOutcome, ServiceError> {
        self.caller.check_key(Permission::Read, key)?;
        let consistency = Consistency::Linearizable;
        let Some(head) = self.store.read(key, Projection::Full, consistency).await? else {
            return Ok(ElementsOutcome::NotFound);
        };
        let cursor = cursor.map(str::to_owned);
        let (read_key, read_cursor) = (key.clone(), cursor.clone());
        let read = move |view: &mut TransactionView| {
            read_page(view, &read_key, read_cursor.as_deref(), limit)
        };
        match self.read_unlocked(head, read).await? {
            Some(outcome) => Ok(outcome),
            None => {
                let request = CollectionRequest::Elements { cursor, limit };
                let response = self.run_request(key, request, u32::MAX).await?;
                let _reservation = self.reserve(response.len() as u64)?;
                decode(&response)
            }
        }
    }

    /// Adds elements to a collection.
    ///
    /// # Errors
    /// Fails if a permission is missing, a limit is exceeded, the idempotency key was used for a
    /// different request, or the store fails.
    pub async fn append_elements(
        &self,
        append: AppendElements,
    ) -> Result<AppendOutcome, ServiceError> {
        let key = append.key.clone();
        self.caller.check_key(Permission::Write, &key)?;
        self.caller.check_key(Permission::Read, &key)?;
        decode(&self.run_request(&key, CollectionRequest::Append(append.into()), u32::MAX).await?)
    }
}

impl Service {
    /// Returns the length of a collection from a stale read, or `None` if the key holds no
    /// collection or cannot be read. It checks no permissions.
    pub async fn collection_length(&self, key: &Key) -> Option<u64> {
        let entry = self.store.read(key, Projection::Full, Consistency::Stale).await.ok()??;
        let kind = CollectionKind::of(entry.media_type.as_ref())?;
        CollectionHead::decode(kind, &entry.value?).ok().map(|head| head.len())
    }

    /// Runs the garbage collector and handles other nodes' requests until `shutdown` is canceled.
    pub async fn run_collection_tasks(self, shutdown: CancellationToken) {
        let serve = async {
            let Some(mut requests) = self.store.forwarded_requests(ForwardTopic::Collections)
            else {
                return;
            };
            while let Some(Some(request)) = shutdown.run_until_cancelled(requests.recv()).await {
                tokio::spawn(self.clone().respond(request));
            }
            requests.close();
            while let Some(request) = requests.recv().await {
                let _ = request.response.send(None);
            }
        };
        tokio::join!(serve, shutdown.run_until_cancelled(self.run_collector()));
    }

    /// Runs a request under the key's lock, on the leader if there is one. The caller must have
    /// checked the permissions.
    pub(super) async fn run_request(
        &self,
        key: &Key,
        request: CollectionRequest,
        retries: u32,
    ) -> Result<Bytes, ServiceError> {
        if self.store.is_follower()
            && let Ok(body) = serde_json::to_vec(&(key.as_str(), &request))
        {
            match self.store.forward(ForwardTopic::Collections, body.into()).await {
                Ok(Some(response)) => {
                    return Ok(self.reserve(response.len() as u64)?.attach(response));
                }
                Err(error) if matches!(request, CollectionRequest::Append(_)) => {
                    return Err(error.into());
                }
                Ok(None) | Err(_) => {}
            }
        }
        self.run_locally(key.clone(), request, retries).await
    }

    async fn run_locally(
        &self,
        key: Key,
        request: CollectionRequest,
        retries: u32,
    ) -> Result<Bytes, ServiceError> {
        // A read gets its own group, so that it sees a committed header. It declares the maximum
        // number of steps, so that it is not combined with transactions that arrive at the same
        // time.
        let (steps, is_alone) = match &request {
            CollectionRequest::Append(append) => (1 + append.elements.get().len() / 64, false),
            _ => (COMBINED_STEPS_MAX, true),
        };
        let caller = Arc::clone(Caller::unrestricted());
        self.transact_on_key((caller, key.clone()), (steps, is_alone, retries), move |view| {
            request.run(view, &key)
        })
        .await
    }

    /// Handles another node's request. If it fails without effect, that node repeats it and reports
    /// its own error.
    async fn respond(self, ForwardedRequest { body, response, .. }: ForwardedRequest) {
        let request = serde_json::from_slice::<(String, CollectionRequest)>(&body).ok();
        let result = match request.and_then(|(key, request)| Some((Key::new(&key).ok()?, request)))
        {
            Some((key, request)) => self.run_locally(key, request, u32::MAX).await.map(Some),
            None => Ok(None),
        };
        if !result.as_ref().is_err_and(ServiceError::is_outcome_unknown) {
            let _ = response.send(result.unwrap_or(None));
        }
    }
}

fn document_with_header(view: &mut TransactionView, key: &Key) -> Result<Bytes, ViewError> {
    let hash = match Collection::open(view, key.clone(), CollectionKind::Hash) {
        Err(ViewError::WrongType) => return Ok(Bytes::new()),
        hash => hash?,
    };
    let Some(header) = view.stored_header(key).filter(|_| hash.exists()) else {
        return Ok(Bytes::new());
    };
    let Some(document) = hash.document(view)? else { return Ok(Bytes::new()) };
    let mut response = Vec::new();
    header.encode(&mut response);
    let reservation = view.reserve(document.len())?;
    response.extend_from_slice(&document);
    Ok(reservation.attach(response.into()))
}

/// Decodes the response to `CollectionRequest::Document`.
pub(super) fn decode_document(key: &Key, response: &Bytes) -> Option<Entry> {
    let mut rest = &response[..];
    let header = kvstore_types::Header::decode(&mut rest).ok()?;
    Some(Entry {
        key: key.clone(),
        header,
        media_type: None,
        value: Some(response.slice_ref(rest)),
    })
}

fn encode(outcome: &impl Serialize) -> Result<Bytes, ServiceError> {
    serde_json::to_vec(outcome).map(Bytes::from).map_err(|_| ServiceError::unexpected_outcome())
}

fn decode<T: DeserializeOwned>(response: &[u8]) -> Result<T, ServiceError> {
    serde_json::from_slice(response)
        .map_err(|error| RejectionReason::Unspecified.outcome_unknown(error).into())
}
