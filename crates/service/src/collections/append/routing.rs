//! Checks an append, and runs it on this node or forwards it to the leader.
//!
//! A follower forwards appends, because only the leader's lock prevents a busy collection from
//! changing.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::{ForwardTopic, ForwardedRequest, RejectionReason};
use kvstore_structures::{Caller, DeletionAudit, Element, Permission, ServiceError};
use kvstore_types::{CollectionKind, Expiry, ForwardId, Key, Receipt, Ttl};
use serde::{Deserialize, Serialize};

use super::{
    AppendStep,
    elements::split_elements,
    request::{AppendElements, AppendExtras, AppendOutcome},
};
use crate::{Service, Session};

impl Session<'_> {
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
        if let Err(error) = self.check_field_deadlines(&append) {
            return Ok(AppendOutcome::Invalid(format!("in a field of the hash, {error}")));
        }

        if !append.extras.is_from_redis {
            self.record_rest_write(std::iter::once(&key)).await?;
        }

        // A forwarded request does not include its caller, so the variant tells the leader about
        // the `reserve` permission.
        let variant = if self.caller.may_use_reserve(key.as_str()) {
            CollectionRequest::AppendWithReserve
        } else if append.groups.is_empty() {
            CollectionRequest::Append
        } else {
            CollectionRequest::AppendWithGroups
        };
        let mut step = AppendStep::from(append);

        // A forwarded request cannot carry the extras, so even a follower runs such an append itself.
        let has_extras = !matches!(
            step.extras,
            AppendExtras { name: None, attached: None, stage: None, condition: None, .. }
        );
        if has_extras {
            let audit = step.audit.insert(DeletionAudit::of_undo(self.caller, self.client));
            audit.add_key(key.clone());
            let revisions = step.revisions.clone();
            let outcome = self.run_locally(key, Arc::new(variant(step)), None).await?;

            let mut outcome = outcome.ok_or(RejectionReason::NoLeader)?;
            if let AppendOutcome::Appended { revision, replayed: false, .. } = &mut outcome {
                *revision = revisions.take().pop();
            }
            return Ok(outcome);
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

    /// Checks the deadlines of an append's fields like the TTL of a key. The append itself reports
    /// elements that are invalid.
    fn check_field_deadlines(&self, append: &AppendElements) -> Result<(), ServiceError> {
        // Only a store clock that is ahead makes it necessary to decode the elements twice.
        if append.kind != CollectionKind::Hash || self.passed_only_in_store().is_none() {
            return Ok(());
        }

        let json_fields = split_elements(&append.elements).unwrap_or_default();
        let fields = json_fields
            .into_iter()
            .filter_map(|json| Element::from_request(append.kind, json.get()).ok())
            .chain(append.extras.attached.clone());
        for deadline in fields.filter_map(|field| field.deadline()) {
            self.check_ttl(Some(Ttl::until(deadline.as_timestamp())), None)?;
        }
        Ok(())
    }
}

/// The bytes of elements that count as one of
/// [`TransactionSpec::steps`](crate::TransactionSpec::steps).
const BYTES_PER_STEP: usize = 64;

/// A forwarded operation on one collection. The leader declines one that it does not know.
#[derive(Serialize, Deserialize)]
enum CollectionRequest {
    /// Responds with an `AppendOutcome`.
    Append(AppendStep),
    /// The same, for an append with a stream's consumer groups.
    AppendWithGroups(AppendStep),
    /// The same, for a caller with the `reserve` permission.
    AppendWithReserve(AppendStep),
}

impl CollectionRequest {
    fn step(&self) -> &AppendStep {
        let (Self::Append(step) | Self::AppendWithGroups(step) | Self::AppendWithReserve(step)) =
            self;
        step
    }

    /// Returns the internal caller that runs the append, whose permissions have been checked.
    /// `with_staging` lets that caller use the hidden copies of collections.
    fn caller(&self) -> Arc<Caller> {
        if let Self::AppendWithReserve(_) = self {
            return Arc::new(Caller::unrestricted_with_reserve().with_staging());
        }
        if self.step().extras.stage.is_some() {
            return Arc::new(Caller::root().with_staging());
        }
        Arc::clone(Caller::unrestricted())
    }

    fn estimated_steps(&self) -> usize {
        let append = self.step();
        let attached_bytes =
            append.extras.attached.as_ref().map_or(0, |element| element.payload.len());
        let element_bytes = append.elements.get().len() + attached_bytes;
        1 + append.groups.len() + element_bytes / BYTES_PER_STEP
    }
}

impl Service {
    /// Handles another node's request. If it fails without effect, that node repeats it and reports
    /// its own error.
    pub(crate) async fn respond_to_append(
        self,
        ForwardedRequest { body, id, response, .. }: ForwardedRequest,
    ) {
        // Sending `None` declines the request, and the other node then repeats it.
        let Some((key, request)) = decode_request(&body) else {
            let _ = response.send(None);
            return;
        };

        let result = match self.run_locally(key, Arc::new(request), id).await {
            Ok(Some(outcome)) => encode(&outcome).map(Some),
            Ok(None) => Ok(None),
            Err(error) => Err(error),
        };

        // An append that may have been applied must not be repeated, so it gets no response.
        if result.as_ref().is_err_and(ServiceError::is_outcome_unknown) {
            return;
        }
        let _ = response.send(result.unwrap_or(None));
    }

    /// Runs a request under the key's lock. The caller must have checked the permissions.
    /// Returns `None` if this node loses its leadership before it has applied the request.
    ///
    /// `id` identifies a request that another node has forwarded. The outcome is then logged as a
    /// receipt, from which that node learns the outcome even if the response is lost.
    async fn run_locally(
        &self,
        key: Key,
        request: Arc<CollectionRequest>,
        id: Option<ForwardId>,
    ) -> Result<Option<AppendOutcome>, ServiceError> {
        let caller = request.caller();
        let steps = request.estimated_steps();

        let store = Arc::clone(&self.store);
        let was_follower = self.is_follower();
        let keys = request.step().keys(&key);
        self.transact_on_keys(caller, keys, steps, move |view| {
            if store.is_follower() && !was_follower {
                return Ok(None);
            }

            let outcome = request.step().run(view, &key)?;
            view.attach_receipt(id, || {
                encode(&outcome).map_or(Receipt::TooLarge, Receipt::Response)
            });
            Ok(Some(outcome))
        })
        .await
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
