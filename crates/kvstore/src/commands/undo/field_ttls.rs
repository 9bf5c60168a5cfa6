//! Copies a hash with field TTLs, which only appends can store.
//!
//! A small hash keeps its fields in its entry, which is called the head. A paged hash stores them
//! outside the head. In both cases, the fields are appended to a hidden copy on the server, and a
//! final commit request moves that copy to the key. The random ID `stage` names the hidden copy.
//!
//! Fields keep expiring in the hidden copy. The copy disappears with its last field, and a small
//! copy becomes a JSON object when its last TTL is gone. The next request would then fail. There
//! are therefore two methods:
//!
//! - `copy_small` appends all fields at once and commits. It gives up if expiry interferes.
//! - `copy_paged` handles paged hashes and the hashes that `copy_small` gave up on. It first
//!   appends a placeholder field, which keeps the copy alive and paged until the commit removes
//!   that field.

use anyhow::ensure;
use bytes::Bytes;
use kvstore_client::{AppendOptions, Client, ClientError, CollectionSummary};
use kvstore_service::{ElementsOutcome, ElementsQuery, FieldDeadline, Session, has_field_ttls};
use kvstore_storage::{Clock as _, SystemClock};
use kvstore_transfer::{AppendTarget, IMPORT_BATCH_ITEMS_MAX, NamedKey};
use kvstore_types::{CollectionKind, Entry, MediaType, Timestamp};
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};

use super::collections::{
    CollectionCopyOutcome::{self, Copied, Expired},
    commit_options, expired_copy, new_idempotency_key, staged_options,
};

/// The longest pause between two requests. The hidden copy expires after an hour.
const PAUSE_MICROS_MAX: i64 = 30 * 60 * 1_000_000;

/// The head of a small hash. Each element is a field, its value and an optional deadline.
#[derive(Deserialize)]
struct InlineHead<'a> {
    #[serde(borrow)]
    elements: Vec<Vec<&'a RawValue>>,
}

pub(super) fn uses_field_ttls(entry: &Entry) -> bool {
    entry.value.as_ref().is_some_and(|head| has_field_ttls(entry.media_type.as_ref(), head))
}

/// Converts a small hash to a JSON object if all of its fields with TTLs have expired. Returns
/// `None` if no other field remains. Any other entry is returned as it is.
pub(super) fn without_expired_ttls(entry: Entry, now: Timestamp) -> Option<Entry> {
    let Some(members) = lasting_members(&entry, now) else { return Some(entry) };
    if members.is_empty() {
        return None;
    }

    let object = Bytes::from(format!("{{{}}}", members.join(",")));
    Some(Entry { value: Some(object), media_type: Some(MediaType::json()), ..entry })
}

/// Returns the fields without a TTL as members of a JSON object, if the entry is a small hash in
/// which all other fields have expired. `None` means that the entry must be copied unchanged.
fn lasting_members(entry: &Entry, now: Timestamp) -> Option<Vec<String>> {
    if !uses_field_ttls(entry) {
        return None;
    }
    // The head of a paged hash has no `elements`, so parsing fails for such a hash.
    let head: InlineHead<'_> = serde_json::from_slice(entry.value.as_ref()?).ok()?;

    let mut members = Vec::new();
    for element in &head.elements {
        match element.as_slice() {
            [field, value] => members.push(format!("{field}:{value}")),
            [_, _, deadline] if parse_deadline(deadline)?.has_passed(now) => {}
            _ => return None,
        }
    }
    Some(members)
}

fn parse_deadline(json: &RawValue) -> Option<FieldDeadline> {
    let digits: &str = serde_json::from_str(json.get()).ok()?;
    FieldDeadline::from_millis(digits.parse().ok()?)
}

/// Returns the time of a clock that keeps running while the machine is suspended.
fn wall_micros() -> i64 {
    SystemClock::default().wall().as_micros()
}

/// The copy of one hash to a server.
pub(super) struct HashCopy<'a> {
    pub(super) source: &'a Session<'a>,
    pub(super) head: &'a Entry,
    pub(super) client: &'a Client,
    pub(super) to: &'a NamedKey,
    pub(super) overwrites: bool,
}

impl HashCopy<'_> {
    /// Returns `Expired` if the hash or all of its fields have expired.
    ///
    /// # Errors
    /// Returns the client's `ConditionFailed` if the key exists and was kept.
    pub(super) async fn run(self) -> anyhow::Result<CollectionCopyOutcome> {
        let content_type = self.head.media_type.as_ref().map(MediaType::as_str);
        let head = self.head.value.as_deref().unwrap_or_default();
        let is_small = CollectionSummary::of(content_type, head).is_some_and(|it| !it.is_paged);

        if is_small && let Some(outcome) = self.copy_small().await? {
            return Ok(outcome);
        }
        self.copy_paged().await
    }

    /// Copies the hash without a placeholder, so that it stays small. Returns `None` if its last
    /// field with a TTL has expired on the way.
    async fn copy_small(&self) -> anyhow::Result<Option<CollectionCopyOutcome>> {
        let Some((fields, _)) = self.read_page(None).await? else { return Ok(Some(Expired)) };
        let stage = new_idempotency_key()?;

        let length = match self.append(&fields, &staged_options(&stage)?).await {
            // The request had to be divided, and its first half has become a JSON object.
            Err(error) if error.status() == Some(409) => return Ok(None),
            result => result?,
        };
        if length == 0 {
            return Ok(Some(Expired));
        }

        let options = commit_options(&stage, self.head, self.to, self.overwrites)?;
        match self.append(serde_json::from_str("[]")?, &options).await {
            Ok(_) => Ok(Some(Copied)),
            // The hidden copy has disappeared or become a JSON object since the append.
            Err(error) if matches!(error.status(), Some(400 | 409)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn copy_paged(&self) -> anyhow::Result<CollectionCopyOutcome> {
        let stage = new_idempotency_key()?;
        let placeholder = stage.as_str();
        let mut previous_request = wall_micros();
        self.append(&to_raw_value(&[[placeholder, ""]])?, &staged_options(&stage)?).await?;

        let mut cursor = None;
        loop {
            let Some((fields, next)) = self.read_page(cursor).await? else { return Ok(Expired) };
            let request = wall_micros();
            let length = self.append(&fields, &staged_options(&stage)?).await?;

            // Expiring fields shorten the copy, so its length cannot show that it is complete.
            // Check instead that the copy had no time to expire. `pause` runs from the start of the
            // previous request to the end of this request, so it is at least as long as the gap
            // that the server saw.
            let pause = wall_micros() - previous_request;
            ensure!(pause < PAUSE_MICROS_MAX, expired_copy(&self.to.key));
            previous_request = request;

            cursor = next;
            if cursor.is_none() {
                let has_only_placeholder = length == 1;
                if has_only_placeholder {
                    return Ok(Expired);
                }
                break;
            }
        }

        // A deadline in the past removes the placeholder in the same write.
        let removal = to_raw_value(&[[placeholder, "", "0"]])?;
        let options = commit_options(&stage, self.head, self.to, self.overwrites)?;
        let length = self.append(&removal, &options).await?;
        Ok(if length > 0 { Copied } else { Expired })
    }

    /// Returns a JSON array of fields and the next cursor, or `None` if the hash has expired.
    async fn read_page(
        &self,
        cursor: Option<String>,
    ) -> anyhow::Result<Option<(Box<RawValue>, Option<String>)>> {
        let mut query = ElementsQuery::new(IMPORT_BATCH_ITEMS_MAX);
        query.cursor = cursor;
        query.with_field_ttls = true;

        let outcome = self.source.read_elements(&self.head.key, query).await?;
        let ElementsOutcome::Page(page) = outcome else { return Ok(None) };
        let fields = serde_json::from_slice(&Vec::from_iter(page.json_chunks()).concat())?;
        Ok(Some((fields, page.next)))
    }

    /// Returns the number of fields after the append.
    async fn append(&self, fields: &RawValue, options: &AppendOptions) -> Result<u64, ClientError> {
        let target = AppendTarget {
            client: self.client,
            key: &self.to.key,
            kind: CollectionKind::Hash,
            has_written: &false.into(),
        };
        Ok(target.append(fields, options).await?.length)
    }
}
