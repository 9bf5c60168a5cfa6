//! Runs HTTP's operations on collections.
//!
//! A follower forwards appends to the leader, because only the leader's lock prevents a busy
//! collection from changing.
//!
//! The *head* of a collection is the value under its key. A large collection keeps its elements in
//! hidden entries, which are called *parts*.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::{ForwardTopic, ForwardedRequest, RejectionReason};
use kvstore_types::{CollectionKind, Consistency, Expiry, ForwardId, Key, Projection, Receipt};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use self::CollectionRequest::{Append, AppendWithGroups, AppendWithReserve};
use super::{
    append::{AppendElements, AppendExtras, AppendOutcome, AppendStep},
    elements::{ElementsOutcome, ElementsQuery, read_page},
    head::CollectionHead,
};
use crate::{Caller, DeletionAudit, Permission, Service, ServiceError, Session, TransactionView};

/// The bytes of elements that count as one *step*, the unit of a transaction's estimated work.
const BYTES_PER_STEP: usize = 64;

/// A forwarded operation on one collection. The leader declines one that it does not know.
#[derive(Serialize, Deserialize)]
enum CollectionRequest {
    /// Responds with an `AppendOutcome`.
    Append(AppendStep),
    /// The same, for an append with a stream's consumer groups. An earlier version would ignore the
    /// groups in an `Append`, but declines this unknown variant.
    AppendWithGroups(AppendStep),
    /// The same, for a caller with the `reserve` permission.
    AppendWithReserve(AppendStep),
}

impl Session<'_> {
    /// Reads a page of the elements of a collection.
    ///
    /// # Errors
    /// Fails if the permission is missing, the memory budget is exhausted, or the store fails.
    pub async fn read_elements(
        &self,
        key: &Key,
        query: ElementsQuery,
    ) -> Result<ElementsOutcome, ServiceError> {
        self.caller.check_key(Permission::Read, key)?;

        let consistency = Consistency::Linearizable;
        let Some(head) = self.store.read(key, Projection::Full, consistency).await? else {
            return Ok(ElementsOutcome::NotFound);
        };

        let read_key = key.clone();
        let read = move |view: &mut TransactionView| read_page(view, &read_key, &query);
        if let Some(outcome) = self.read_parts_of(head, read.clone()).await? {
            return Ok(outcome);
        }

        // The collection has changed since `head` was read, so read its current state.
        let caller = Arc::clone(Caller::unrestricted());
        // The outer error comes from running the read, and the inner one from `read` itself.
        let retries = u32::MAX;
        Ok(self.read_snapshot(caller, vec![key.clone()], retries, read).await??)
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
        if let Expiry::Set(ttl) = append.expiry {
            self.check_ttl(ttl, None)?;
        }

        // A forwarded request does not include its caller, so the variant tells the leader about
        // the `reserve` permission. The leader otherwise treats all variants alike.
        let variant = if self.caller.may_use_reserve(key.as_str()) {
            AppendWithReserve
        } else if append.groups.is_empty() {
            Append
        } else {
            AppendWithGroups
        };
        let mut step = AppendStep::from(append);

        // The extras are a long Redis name, an attached element and the name of a hidden copy
        // (`stage`), which only imports and `kvstore undo` use. A forwarded request cannot carry
        // them, so even a follower runs such an append itself.
        let has_extras =
            !matches!(step.extras, AppendExtras { name: None, attached: None, stage: None });
        if has_extras {
            let audit = step.audit.insert(DeletionAudit::of_undo(self.caller, self.client));
            audit.add_key(key.clone());
            let outcome = self.run_locally(key, Arc::new(variant(step)), None).await?;
            return Ok(outcome.ok_or(RejectionReason::NoLeader)?);
        }

        // The leader runs the append itself. It forwards the append only if it loses its leadership
        // first.
        let request = Arc::new(variant(step));
        if !self.is_follower()
            && let Some(outcome) = self.run_locally(key.clone(), Arc::clone(&request), None).await?
        {
            return Ok(outcome);
        }

        let body = encode(&(key.as_str(), &*request))?;
        // The closure says whether the request is abandoned, which would end the retries.
        if let Some(response) = self.forward(ForwardTopic::Collections, body, &|| false).await? {
            return serde_json::from_slice(&response)
                .map_err(|error| RejectionReason::Unspecified.outcome_unknown(error).into());
        }

        // No leader has taken the request, so this node has to run it.
        Ok(self.run_locally(key, request, None).await?.ok_or(RejectionReason::NoLeader)?)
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

    /// Runs the garbage collectors and handles other nodes' requests until `shutdown` is canceled.
    pub async fn run_collection_tasks(self, shutdown: CancellationToken) {
        let serve = self.serve_forwarded(ForwardTopic::Collections, &shutdown, |request| {
            self.clone().respond(request)
        });
        let collect = async {
            tokio::join!(self.run_collector(), self.run_name_collector(), self.run_field_expiry())
        };

        tokio::join!(
            serve,
            self.serve_merges(&shutdown),
            self.lend_locks(&shutdown),
            shutdown.run_until_cancelled(collect)
        );
    }

    /// Runs a request under the key's lock. The caller must have checked the permissions.
    /// Returns `None` if this node loses its leadership before it has applied the request.
    ///
    /// `id` identifies a request that another node has forwarded. The outcome is then logged as a
    /// *receipt*, from which that node learns the outcome even if the response is lost.
    async fn run_locally(
        &self,
        key: Key,
        request: Arc<CollectionRequest>,
        id: Option<ForwardId>,
    ) -> Result<Option<AppendOutcome>, ServiceError> {
        let (Append(append) | AppendWithGroups(append) | AppendWithReserve(append)) = &*request;
        // The permissions have been checked, so an internal caller runs the append. `with_staging`
        // lets that caller use the hidden copies of collections.
        let caller = match *request {
            AppendWithReserve(_) => Arc::new(Caller::unrestricted_with_reserve().with_staging()),
            _ if append.extras.stage.is_some() => Arc::new(Caller::root().with_staging()),
            _ => Arc::clone(Caller::unrestricted()),
        };

        let attached_bytes =
            append.extras.attached.as_ref().map_or(0, |element| element.payload.len());
        let element_bytes = append.elements.get().len() + attached_bytes;
        let steps = 1 + append.groups.len() + element_bytes / BYTES_PER_STEP;

        let store = Arc::clone(&self.store);
        let was_follower = self.is_follower();
        self.transact_on_key(caller, key.clone(), steps, move |view| {
            if store.is_follower() && !was_follower {
                return Ok(None);
            }

            let (Append(append) | AppendWithGroups(append) | AppendWithReserve(append)) = &*request;
            let outcome = append.run(view, &key)?;
            view.attach_receipt(id, || {
                encode(&outcome).map_or(Receipt::TooLarge, Receipt::Response)
            });
            Ok(Some(outcome))
        })
        .await
    }

    /// Handles another node's request. If it fails without effect, that node repeats it and reports
    /// its own error.
    async fn respond(self, ForwardedRequest { body, id, response, .. }: ForwardedRequest) {
        let result = match decode_request(&body) {
            Some((key, request)) => self
                .run_locally(key, Arc::new(request), id)
                .await
                .and_then(|outcome| outcome.as_ref().map(encode).transpose()),
            None => Ok(None),
        };

        // Sending `None` declines the request, and the other node then repeats it. An append that
        // may have been applied must not be repeated, so it gets no response.
        if result.as_ref().is_err_and(ServiceError::is_outcome_unknown) {
            return;
        }
        let _ = response.send(result.unwrap_or(None));
    }
}

/// Returns `None` for a request that this version does not know, which the node then declines.
fn decode_request(body: &[u8]) -> Option<(Key, CollectionRequest)> {
    let (key, request): (String, CollectionRequest) = serde_json::from_slice(body).ok()?;
    Some((Key::new(&key).ok()?, request))
}

fn encode(outcome: &impl Serialize) -> Result<Bytes, ServiceError> {
    serde_json::to_vec(outcome).map(Bytes::from).map_err(|_| ServiceError::unexpected_outcome())
}
