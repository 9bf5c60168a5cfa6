//! Copies a hash with field TTLs, which only append requests can store.
//!
//! The fields are appended to a hidden copy on the server, and a final commit request moves that
//! copy to the key. The random ID `stage` names the hidden copy.
//!
//! Fields keep expiring in the hidden copy, and a request fails if the last field with a TTL has
//! expired there. A placeholder field prevents that, but it makes the server store the hash in
//! pages. A small hash is therefore first copied without a placeholder.

use std::sync::atomic::AtomicBool;

use anyhow::ensure;
use kvstore_client::{AppendOptions, Client, ClientError, CollectionSummary};
use kvstore_service::{ElementsOutcome, ElementsQuery, Session};
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_transfer::{AppendTarget, IMPORT_BATCH_ITEMS_MAX, NamedKey};
use kvstore_types::{CollectionKind, Entry, MediaType};
use serde_json::value::{RawValue, to_raw_value};

use crate::collections::{
    CollectionCopyOutcome::{self, Copied, Expired},
    commit_options, expired_copy, new_idempotency_key, staged_options,
};

/// The longest allowed time between two requests. It is half of the hour after which the hidden
/// copy expires.
const PAUSE_MICROS_MAX: i64 = 30 * 60 * 1_000_000;
const PAST_DEADLINE: &str = "0";
const BAD_REQUEST: u16 = 400;
const CONFLICT: u16 = 409;

/// The copy of one hash to a server.
pub(crate) struct HashCopy<'a> {
    pub(crate) source: &'a Session<'a>,
    /// The entry of the hash in `source`.
    pub(crate) head: &'a Entry,
    pub(crate) client: &'a Client,
    pub(crate) to: &'a NamedKey,
    pub(crate) overwrites: bool,
}

enum SmallCopyOutcome {
    Finished(CollectionCopyOutcome),
    /// The hidden copy lost its last TTL between two requests.
    NeedsPlaceholder,
}

struct FieldsPage {
    /// A JSON array of fields.
    fields: Box<RawValue>,
    next_cursor: Option<String>,
}

impl HashCopy<'_> {
    /// Returns `Expired` if the hash or all of its fields have expired.
    ///
    /// # Errors
    /// Returns the client's `ConditionFailed` if the key exists and was kept.
    pub(crate) async fn run(self) -> anyhow::Result<CollectionCopyOutcome> {
        let content_type = self.head.media_type.as_ref().map(MediaType::as_str);
        let head = self.head.value.as_deref().unwrap_or_default();
        let is_small = CollectionSummary::of(content_type, head).is_some_and(|it| !it.is_paged);

        if !is_small {
            return self.copy_with_placeholder().await;
        }

        match self.copy_small().await? {
            SmallCopyOutcome::Finished(outcome) => Ok(outcome),
            SmallCopyOutcome::NeedsPlaceholder => self.copy_with_placeholder().await,
        }
    }

    /// Appends all fields at once and commits them.
    async fn copy_small(&self) -> anyhow::Result<SmallCopyOutcome> {
        let Some(page) = self.read_page(None).await? else {
            return Ok(SmallCopyOutcome::Finished(Expired));
        };
        let stage = new_idempotency_key()?;

        match self.append(&page.fields, &staged_options(&stage)?).await {
            Ok(0) => return Ok(SmallCopyOutcome::Finished(Expired)),
            Ok(_) => {}
            // The client split a large append, and the last TTL ended between the parts.
            Err(error) if error.status() == Some(CONFLICT) => {
                return Ok(SmallCopyOutcome::NeedsPlaceholder);
            }
            Err(error) => return Err(error.into()),
        }

        let no_fields = serde_json::from_str("[]")?;
        let options = commit_options(&stage, self.head, self.to, self.overwrites)?;
        match self.append(no_fields, &options).await {
            Ok(_) => Ok(SmallCopyOutcome::Finished(Copied)),
            // The last TTL has ended since the append.
            Err(error) if matches!(error.status(), Some(BAD_REQUEST | CONFLICT)) => {
                Ok(SmallCopyOutcome::NeedsPlaceholder)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Appends a placeholder field and then the pages, and commits them without the placeholder.
    async fn copy_with_placeholder(&self) -> anyhow::Result<CollectionCopyOutcome> {
        let stage = new_idempotency_key()?;
        // The ID is random, so no real field has this name.
        let placeholder = stage.as_str();

        let mut previous_request_start = wall_micros();
        self.append(&to_raw_value(&[[placeholder, ""]])?, &staged_options(&stage)?).await?;

        let mut cursor = None;
        let staged_fields = loop {
            let Some(page) = self.read_page(cursor).await? else { return Ok(Expired) };

            let request_start = wall_micros();
            let staged_fields = self.append(&page.fields, &staged_options(&stage)?).await?;
            self.ensure_copy_survived_since(previous_request_start)?;
            previous_request_start = request_start;

            cursor = page.next_cursor;
            if cursor.is_none() {
                break staged_fields;
            }
        };

        let has_only_placeholder = staged_fields == 1;
        if has_only_placeholder {
            return Ok(Expired);
        }

        // A deadline in the past removes the placeholder in the same write as the commit.
        let removal = to_raw_value(&[[placeholder, "", PAST_DEADLINE]])?;
        let options = commit_options(&stage, self.head, self.to, self.overwrites)?;
        let committed_fields = self.append(&removal, &options).await?;
        Ok(if committed_fields > 0 { Copied } else { Expired })
    }

    /// Fails if the hidden copy may have expired as a whole since an earlier request started. Its
    /// length cannot reveal that, because expiring fields shorten the copy too.
    fn ensure_copy_survived_since(&self, request_start: i64) -> anyhow::Result<()> {
        let pause = wall_micros() - request_start;
        ensure!(pause < PAUSE_MICROS_MAX, expired_copy(&self.to.key));
        Ok(())
    }

    /// Returns `None` if the hash has expired.
    async fn read_page(&self, cursor: Option<String>) -> anyhow::Result<Option<FieldsPage>> {
        let mut query = ElementsQuery::new(IMPORT_BATCH_ITEMS_MAX);
        query.cursor = cursor;
        query.with_field_ttls = true;

        let outcome = self.source.read_elements(&self.head.key, query).await?;
        let ElementsOutcome::Page(page) = outcome else { return Ok(None) };
        let fields = serde_json::from_slice(&Vec::from_iter(page.json_chunks()).concat())?;
        Ok(Some(FieldsPage { fields, next_cursor: page.next }))
    }

    /// Returns the number of fields after the append.
    async fn append(&self, fields: &RawValue, options: &AppendOptions) -> Result<u64, ClientError> {
        let target = AppendTarget {
            client: self.client,
            key: &self.to.key,
            kind: CollectionKind::Hash,
            has_written: &AtomicBool::new(false),
        };
        Ok(target.append(fields, options).await?.length)
    }
}

/// Returns the time of a clock that keeps running while the machine is suspended.
fn wall_micros() -> i64 {
    SystemClock::default().wall().as_micros()
}
