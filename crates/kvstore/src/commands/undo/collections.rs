//! Copies a paged collection. That takes several writes, so the server builds a hidden copy, which
//! a last request moves to the key. The hidden copy expires if the command is interrupted.

use anyhow::{Context as _, ensure};
use kvstore_client::{AppendOptions, Client};
use kvstore_service::{ElementsOutcome, ElementsQuery, Session};
use kvstore_transfer::{AppendTarget, IMPORT_BATCH_ITEMS_MAX, NamedKey};
use kvstore_types::{CollectionKind, Entry, Expiry, IdempotencyKey, Ttl};

/// Returns `false` if the collection expired during the copy.
///
/// # Errors
/// Returns the client's `ConditionFailed` if the key exists and was kept.
pub(super) async fn copy_collection(
    source: &Session<'_>,
    head: &Entry,
    client: &Client,
    to: &NamedKey,
    overwrites: bool,
) -> anyhow::Result<bool> {
    let kind = CollectionKind::of(head.media_type.as_ref()).context("not a collection")?;
    let target = AppendTarget { client, key: &to.key, kind, has_written: &false.into() };
    let stage = new_idempotency_key()?;

    let mut cursor = None;
    loop {
        let mut query = ElementsQuery::new(IMPORT_BATCH_ITEMS_MAX);
        query.cursor = cursor;
        let page = source.read_elements(&head.key, query);
        let ElementsOutcome::Page(page) = page.await? else { return Ok(false) };
        let elements = Vec::from_iter(page.json_chunks()).concat();
        cursor = page.next.or(page.groups_cursor);

        let mut options = staged_options(&stage)?;
        // The last ID must be set after the entries and before the groups.
        if cursor.is_none() || elements == b"[]" {
            options.last_id = page.last_id;
        }
        options.groups = page.groups;
        let length = target.append(serde_json::from_slice(&elements)?, &options).await?.length;

        if cursor.is_none() {
            ensure!(length == page.length, expired_copy(to));
            break;
        }
    }

    let options = commit_options(&stage, head, to, overwrites)?;
    target.append(serde_json::from_str("[]")?, &options).await?;
    Ok(true)
}

/// Returns the options for the request that moves the hidden copy of `head` to its key.
pub(super) fn commit_options(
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
pub(super) fn expired_copy(to: &NamedKey) -> String {
    format!("the copy of {:?} paused for so long that it expired; run the command again", to.key)
}

pub(super) fn new_idempotency_key() -> anyhow::Result<IdempotencyKey> {
    Ok(IdempotencyKey::new(&format!("undo-{:032x}", rand::random::<u128>()))?)
}

/// Returns the options for one request to the hidden copy that `stage` identifies.
pub(super) fn staged_options(stage: &IdempotencyKey) -> anyhow::Result<AppendOptions> {
    let mut options = AppendOptions::default();
    options.idempotency = Some(new_idempotency_key()?);
    options.stage = Some(stage.as_str().into());
    Ok(options)
}
