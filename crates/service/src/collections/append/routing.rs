//! The message with which a follower forwards an append to the leader, and the code that runs such
//! an append on the node that has accepted it.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_storage::ForwardedRequest;
use kvstore_types::{ForwardId, Key, Receipt};
use serde::{Deserialize, Serialize};

use super::{AppendStep, request::AppendOutcome};
use crate::{Caller, Service, ServiceError};

/// The bytes of elements that count as one *step*, the unit of a transaction's estimated work.
const BYTES_PER_STEP: usize = 64;

/// A forwarded operation on one collection. The leader declines one that it does not know.
#[derive(Serialize, Deserialize)]
pub(in crate::collections) enum CollectionRequest {
    /// Responds with an `AppendOutcome`.
    Append(AppendStep),
    /// The same, for an append with a stream's consumer groups. An earlier version would ignore the
    /// groups in an `Append`, but declines this unknown variant.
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
    pub(in crate::collections) async fn respond(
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
    /// *receipt*, from which that node learns the outcome even if the response is lost.
    pub(in crate::collections) async fn run_locally(
        &self,
        key: Key,
        request: Arc<CollectionRequest>,
        id: Option<ForwardId>,
    ) -> Result<Option<AppendOutcome>, ServiceError> {
        let caller = request.caller();
        let steps = request.estimated_steps();

        let store = Arc::clone(&self.store);
        let was_follower = self.is_follower();
        self.transact_on_key(caller, key.clone(), steps, move |view| {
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

pub(in crate::collections) fn encode(outcome: &impl Serialize) -> Result<Bytes, ServiceError> {
    serde_json::to_vec(outcome).map(Bytes::from).map_err(|_| ServiceError::unexpected_outcome())
}
