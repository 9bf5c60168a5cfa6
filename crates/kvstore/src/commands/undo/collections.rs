//! Copies a paged collection. That takes several writes, so the collection is built under a
//! temporary key and then renamed. Applications never see a part of it, and the temporary key
//! expires if the copy is interrupted.

use anyhow::{bail, ensure};
use kvstore_client::{AppendOptions, Client};
use kvstore_service::{ElementsOutcome, Session};
use kvstore_transfer::IMPORT_BATCH_ITEMS_MAX;
use kvstore_types::{
    Entry, Expiry, IdempotencyKey, Key, Ttl, escape, limits::KEY_CHARS_MAX, redis_names::stored_key,
};

use crate::{client_args::server::explain, limits::UNDO_TEMPORARY_KEY_SECONDS};

/// The names are in hexadecimal, because JSON cannot carry binary names.
const RENAME: &str = "
    local function byte(hex) return string.char(tonumber(hex, 16)) end
    local from, to = ARGV[2]:gsub('..', byte), ARGV[3]:gsub('..', byte)
    redis.call(ARGV[1], from, to)
    return 1 - redis.call('DEL', from)";

/// Returns `false` if the key exists and was kept.
pub(super) async fn copy_collection(
    source: &Session<'_>,
    target: &Client,
    head: &Entry,
    overwrites: bool,
) -> anyhow::Result<bool> {
    let (key, suffix) = (&head.key, format!("~undo-{:08x}", rand::random::<u32>()));
    let start: String = key.as_str().chars().take(KEY_CHARS_MAX - suffix.len()).collect();
    let temporary = Key::new(&(start + &suffix))?;
    let (from, to) = (hex_name(&temporary)?, hex_name(key)?);
    let mut cursor = None;
    loop {
        let page = source.read_elements(key, cursor.as_deref(), IMPORT_BATCH_ITEMS_MAX, false);
        let ElementsOutcome::Page(page) = page.await? else {
            bail!("{key:?} expired while it was being copied; run the command again");
        };
        cursor = page.next.or(page.groups_cursor);
        let mut options = AppendOptions::default();
        options.idempotency = Some(new_idempotency_key()?);
        // The last ID must be set after the entries and before the groups.
        options.last_id = page.last_id.filter(|_| cursor.is_none() || page.elements.get() == "[]");
        options.groups = page.groups;
        options.expiry = Expiry::Set(match cursor {
            Some(_) => Some(Ttl::from_seconds(UNDO_TEMPORARY_KEY_SECONDS)?),
            None => head.header.expires_at.map(Ttl::until),
        });
        let appended = target.append_elements(&temporary, page.kind, &page.elements, &options);
        let length = appended.await.map_err(explain)?.length;
        if cursor.is_none() {
            if length != page.length {
                target
                    .delete_many(std::slice::from_ref(&temporary), None)
                    .await
                    .map_err(explain)?;
                bail!("{temporary:?} changed during the copy; run the command again");
            }
            break;
        }
    }
    let command = ["EVAL", RENAME, "0", if overwrites { "RENAME" } else { "RENAMENX" }, &from, &to];
    Ok(target.redis(&command).await.map_err(explain)? == 1)
}

pub(super) fn new_idempotency_key() -> anyhow::Result<IdempotencyKey> {
    Ok(IdempotencyKey::new(&format!("undo-{:032x}", rand::random::<u128>()))?)
}

fn hex_name(key: &Key) -> anyhow::Result<String> {
    let name = escape::to_bytes(key.as_str());
    ensure!(
        stored_key(0, &name).as_deref() == Some(key.as_str()),
        "the collection {key:?} cannot be copied, because it has no Redis name; use a prefix that excludes it"
    );
    Ok(name.iter().map(|byte| format!("{byte:02x}")).collect())
}
