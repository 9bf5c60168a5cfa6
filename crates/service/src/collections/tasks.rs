//! Runs HTTP's operations on collections.
//!
//! A follower forwards appends to the leader, because only the leader's lock prevents a busy
//! collection from changing.
//!
//! The *head* of a collection is the value under its key. A large collection keeps its elements in
//! hidden entries, which are called *parts*.

use std::sync::Arc;

use kvstore_storage::{ForwardTopic, RejectionReason};
use kvstore_types::{CollectionKind, Consistency, Expiry, Key, Projection, Ttl};
use tokio_util::sync::CancellationToken;

use super::{
    append::{
        AppendStep,
        elements::split_elements,
        request::{AppendElements, AppendExtras, AppendOutcome},
        routing::{CollectionRequest, encode},
    },
    element::Element,
    head::CollectionHead,
    pagination::{
        read_page,
        request::{ElementsOutcome, ElementsQuery},
    },
};
use crate::{
    Caller, DeletionAudit, Permission, Service, ServiceError, Session, TransactionView,
    limits::UNLIMITED_RETRIES,
};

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
        Ok(self.read_snapshot(caller, vec![key.clone()], UNLIMITED_RETRIES, read).await??)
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
        if let Err(error) = self.check_field_deadlines(&append) {
            return Ok(AppendOutcome::Invalid(format!("in a field of the hash, {error}")));
        }

        // A forwarded request does not include its caller, so the variant tells the leader about
        // the `reserve` permission. Consumer groups have their own variant so that an older leader,
        // which would ignore them, declines the request.
        let variant = if self.caller.may_use_reserve(key.as_str()) {
            CollectionRequest::AppendWithReserve
        } else if append.groups.is_empty() {
            CollectionRequest::Append
        } else {
            CollectionRequest::AppendWithGroups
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
}
