//! Copies a paged collection, whose elements are stored outside its entry. The copy takes several
//! writes, so the server builds a hidden copy, which a last request moves to the key. The hidden
//! copy expires if the command is interrupted.
//!
//! A collection's entry is called its head. Every request for one hidden copy carries the same
//! random ID, `stage`, which names that copy. Although `stage` has the type `IdempotencyKey`, each
//! request also gets its own idempotency key.

use std::sync::atomic::AtomicBool;

use anyhow::{Context as _, ensure};
use kvstore_client::{AppendOptions, Client};
use kvstore_service::{ElementsOutcome, ElementsPage, ElementsQuery, Session};
use kvstore_transfer::{AppendTarget, IMPORT_BATCH_ITEMS_MAX, NamedKey};
use kvstore_types::{CollectionKind, Entry, Expiry, IdempotencyKey, Key, Ttl};

pub(crate) enum CollectionCopyOutcome {
    Copied,
    /// The collection expired in the source during the copy.
    Expired,
}

/// Copies the collection whose entry in `source` is `head`.
///
/// # Errors
/// Returns the client's `ConditionFailed` if the key exists and was kept.
pub(crate) async fn copy_collection(
    source: &Session<'_>,
    head: &Entry,
    client: &Client,
    to: &NamedKey,
    overwrites: bool,
) -> anyhow::Result<CollectionCopyOutcome> {
    let kind = CollectionKind::of(head.media_type.as_ref()).context("not a collection")?;
    let has_written = AtomicBool::new(false);
    let target = AppendTarget { client, key: &to.key, kind, has_written: &has_written };
    let stage = new_idempotency_key()?;

    let mut cursor = None;
    loop {
        let mut query = ElementsQuery::new(IMPORT_BATCH_ITEMS_MAX);
        query.cursor = cursor;
        let ElementsOutcome::Page(page) = source.read_elements(&head.key, query).await? else {
            return Ok(CollectionCopyOutcome::Expired);
        };

        cursor = next_cursor(&page).map(str::to_owned);
        append_page(&target, &stage, page).await?;
        if cursor.is_none() {
            break;
        }
    }

    // A request without elements moves the hidden copy to the key.
    let options = commit_options(&stage, head, to, overwrites)?;
    target.append(serde_json::from_str("[]")?, &options).await?;
    Ok(CollectionCopyOutcome::Copied)
}

/// Returns the options for the request that moves the hidden copy of `head` to its key.
pub(crate) fn commit_options(
    stage: &IdempotencyKey,
    head: &Entry,
    to: &NamedKey,
    overwrites: bool,
) -> anyhow::Result<AppendOptions> {
    let mut options = staged_options(stage)?;
    options.commit = true;
    options.replace = overwrites;
    options.redis_name.clone_from(&to.redis_name);
    options.expiry = Expiry::Set(head.header.expires_at.map(Ttl::until));
    Ok(options)
}

/// Returns the error message for a hidden copy that has expired before it was complete.
pub(crate) fn expired_copy(key: &Key) -> String {
    format!("the copy of {key:?} paused for so long that it expired; run the command again")
}

/// The pages with a stream's consumer groups follow the pages with its entries.
fn next_cursor(page: &ElementsPage) -> Option<&str> {
    page.next.as_deref().or(page.groups_cursor.as_deref())
}

/// Appends a page to the hidden copy. After the last page, checks that the copy is complete.
async fn append_page(
    target: &AppendTarget<'_>,
    stage: &IdempotencyKey,
    page: ElementsPage,
) -> anyhow::Result<()> {
    let elements = Vec::from_iter(page.json_chunks()).concat();
    let is_last_page = next_cursor(&page).is_none();
    let has_no_elements = elements == b"[]";

    // A stream's last ID must be set after its entries and before its consumer groups. The pages
    // with the groups have no elements.
    let mut options = staged_options(stage)?;
    if is_last_page || has_no_elements {
        options.last_id = page.last_id;
    }
    options.groups = page.groups;
    let copied_length = target.append(serde_json::from_slice(&elements)?, &options).await?.length;

    // If the hidden copy expired between two requests, the later request started an empty copy, so
    // the result is too short.
    if is_last_page {
        ensure!(copied_length == page.length, expired_copy(target.key));
    }
    Ok(())
}

pub(crate) fn new_idempotency_key() -> anyhow::Result<IdempotencyKey> {
    Ok(IdempotencyKey::new(&format!("undo-{:032x}", rand::random::<u128>()))?)
}

/// Returns the options for one request to the hidden copy that `stage` identifies.
pub(crate) fn staged_options(stage: &IdempotencyKey) -> anyhow::Result<AppendOptions> {
    let mut options = AppendOptions::default();
    options.idempotency = Some(new_idempotency_key()?);
    options.stage = Some(stage.as_str().into());
    Ok(options)
}
