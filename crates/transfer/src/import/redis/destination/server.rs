//! Reads from the kvstore server of an import.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use anyhow::{Context, anyhow};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvstore_client::{Backoff, Change, Changes, Client, ClientError, PageQuery, Pages, RawPage};
use kvstore_storage::CacheSettings;
use kvstore_types::{
    CollectionKind, JsonString, Key, Revision, escape,
    limits::{ELEMENTS_MAX, PAGE_ENTRIES_MAX},
};
use serde_json::value::RawValue;
use tokio::runtime::Handle;

use crate::{
    cache_prefixes::read_cache,
    import::{
        redis::{ledger::FoundEntry, limits::HEADER_READS_MAX, visitor::RedisElement},
        sender::receipts::Receipts,
    },
    retry::OutageTracker,
};

const INVALID_ENTRY: &str = "the server has listed an invalid entry";
const FORBIDDEN: u16 = 403;
const WRONG_TYPE: u16 = 409;
const NOT_SUPPORTED: u16 = 501;

/// The header of a key.
pub(crate) struct StoredEntry {
    pub(crate) key: Key,
    pub(crate) redis_name: Option<String>,
    pub(crate) revision: Revision,
    pub(crate) expires_at_millis: Option<i64>,
    may_have_field_ttls: bool,
}

impl StoredEntry {
    pub(in crate::import::redis) const fn as_found(&self) -> FoundEntry {
        FoundEntry { revision: self.revision, may_have_field_ttls: self.may_have_field_ttls }
    }
}

/// Its methods block, so they must not be called from async code.
#[derive(Clone)]
pub(crate) struct TargetServer {
    client: Client,
    outage: OutageTracker,
    runtime: Handle,
    pub(crate) keeps_extra_keys: bool,
    pub(crate) receipts: Arc<Receipts>,
}

impl TargetServer {
    /// Must be called within a Tokio runtime.
    pub(crate) fn new(client: Client, outage: OutageTracker, keeps_extra_keys: bool) -> Self {
        Self {
            client,
            outage,
            runtime: Handle::current(),
            keeps_extra_keys,
            receipts: Arc::default(),
        }
    }

    pub(crate) fn cache(&self) -> Result<Option<CacheSettings>, ClientError> {
        self.runtime.block_on(self.outage.retry(|| read_cache(&self.client)))
    }

    /// Passes the headers under the prefixes to `visit`, a page at a time.
    pub(crate) fn list(
        &self,
        prefixes: Vec<String>,
        mut visit: impl FnMut(Vec<StoredEntry>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for prefix in prefixes {
            let query = PageQuery {
                prefix: Some(prefix.clone()).filter(|prefix| !prefix.is_empty()),
                page_entries_max: Some(PAGE_ENTRIES_MAX),
                ..PageQuery::default()
            };
            let mut listing = self.headers(query);

            let failure = |error| explain_listing(error, &prefix);
            while let Some(page) =
                self.runtime.block_on(self.next_page(&mut listing)).map_err(failure)?
            {
                visit(parse_page(&page)?)?;
            }
        }
        Ok(())
    }

    /// Returns the header of each key, in the same order.
    pub(crate) fn read_headers(&self, keys: &[Key]) -> anyhow::Result<Vec<Option<StoredEntry>>> {
        let reads = stream::iter(keys).map(|key| self.read_header(key));
        self.runtime.block_on(reads.buffered(HEADER_READS_MAX).try_collect())
    }

    /// Unlike a read of the key, a listing shows its Redis name and whether it has field TTLs.
    async fn read_header(&self, key: &Key) -> anyhow::Result<Option<StoredEntry>> {
        let query =
            PageQuery { start: Some(key.clone()), end: Some(key.clone()), ..PageQuery::default() };
        let mut listing = self.headers(query);

        while let Some(page) = self.next_page(&mut listing).await? {
            if let Some(entry) = parse_page(&page)?.pop() {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    fn headers(&self, query: PageQuery) -> Pages {
        let query = PageQuery { keys_only: true, ..query };
        self.client.pages(&query).with_field_ttls().with_redis_names()
    }

    async fn next_page(&self, listing: &mut Pages) -> Result<Option<RawPage>, ClientError> {
        self.retry(async || listing.next_raw().await).await
    }

    /// Passes the fields of a hash to `visit`. Returns `false` if the key holds another type.
    pub(in crate::import::redis) fn read_fields(
        &self,
        key: &Key,
        mut visit: impl FnMut(RedisElement),
    ) -> anyhow::Result<bool> {
        let mut cursor = None;
        loop {
            let read =
                || self.client.read_elements_with_field_ttls(key, cursor.as_deref(), ELEMENTS_MAX);
            let page = match self.runtime.block_on(self.outage.retry(read)) {
                Ok(Some(page)) if page.kind == CollectionKind::Hash => page,
                Ok(page) => return Ok(page.is_none()),
                Err(error) if error.status() == Some(WRONG_TYPE) => {
                    return self.read_object(key, visit);
                }
                Err(error) => return Err(error.into()),
            };

            for element in &page.elements {
                visit(parse_field(element).context(INVALID_ENTRY)?);
            }
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(true);
            }
        }
    }

    /// A small hash is a JSON object once its last field with a TTL is gone.
    fn read_object(&self, key: &Key, mut visit: impl FnMut(RedisElement)) -> anyhow::Result<bool> {
        let read = || self.client.read_many(std::slice::from_ref(key));
        let entry = self.runtime.block_on(self.outage.retry(read))?.pop().flatten();
        let Some(entry) = entry else { return Ok(true) };

        let json = entry.value.unwrap_or_default();
        let Ok(fields) = serde_json::from_slice::<BTreeMap<String, String>>(&json) else {
            return Ok(false);
        };
        for (name, value) in fields {
            visit(RedisElement::Field(escape::to_bytes(&name), escape::to_bytes(&value)));
        }
        Ok(true)
    }

    /// Starts at the end of the change feed. Returns `None` if there is none, or the token may not read it.
    pub(crate) fn open_feed(&self, prefix: String) -> Result<Option<Changes>, ClientError> {
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
        let mut position = self.client.changes(prefix.clone(), true, None).without_waiting();
        if self.read_feed(&mut position)?.is_none() {
            return Ok(None);
        }

        // Only a reader "from the beginning" learns when it is current. With the cursor of another
        // reader, it lists nothing unless it is reset.
        let cursor = position.cursor().map(str::to_owned);
        Ok(Some(self.client.changes(prefix, true, cursor).from_beginning().without_waiting()))
    }

    /// Returns the next changes, or `None` if the feed cannot continue after the last ones.
    pub(crate) fn read_feed(&self, feed: &mut Changes) -> Result<Option<Vec<Change>>, ClientError> {
        match self.runtime.block_on(self.retry(async || feed.next().await)) {
            Ok(_) if feed.is_reset() => Ok(None),
            Ok(changes) => Ok(Some(changes)),
            Err(error) if matches!(error.status(), Some(FORBIDDEN | NOT_SUPPORTED)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`OutageTracker::retry`], for a reader that keeps its position.
    async fn retry<T>(
        &self,
        mut read: impl AsyncFnMut() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut backoff = Backoff::default();
        loop {
            let error = match read().await {
                Ok(response) => {
                    self.outage.record_success();
                    return Ok(response);
                }
                Err(error) => error,
            };
            let wait = self.outage.retry_delay(&error, &mut backoff).ok_or(error)?;
            tokio::time::sleep(wait).await;
        }
    }
}

fn explain_listing(error: ClientError, prefix: &str) -> anyhow::Error {
    if error.status() != Some(FORBIDDEN) {
        return error.into();
    }
    anyhow!(
        "the token may not list the keys with the prefix {prefix:?}, which the import checks. Allow \
         that, or select fewer keys, for example by ending the Redis URL with a database number"
    )
}

fn parse_page(page: &RawPage) -> anyhow::Result<Vec<StoredEntry>> {
    let mut names = page.redis_names()?;
    let hash_type = CollectionKind::Hash.media_type();

    let mut entries = Vec::new();
    for value in page.values()?.iter() {
        let key = value.key()?;
        let fields = value.fields();
        let revision =
            fields.revision.context(INVALID_ENTRY)?.get().parse().context(INVALID_ENTRY)?;
        let expires_at = text(fields.expires_at)?.map(|time| time.parse::<jiff::Timestamp>());

        entries.push(StoredEntry {
            redis_name: names.remove(key.as_str()),
            key,
            revision: Revision(revision),
            expires_at_millis: expires_at.transpose()?.map(jiff::Timestamp::as_millisecond),
            may_have_field_ttls: text(fields.content_type)?.as_deref() == Some(hash_type.as_str()),
        });
    }
    Ok(entries)
}

fn text(json: Option<&RawValue>) -> anyhow::Result<Option<Cow<'_, str>>> {
    let Some(json) = json else { return Ok(None) };
    let JsonString(text) = serde_json::from_str(json.get()).context(INVALID_ENTRY)?;
    Ok(Some(text))
}

fn parse_field(json: &RawValue) -> Option<RedisElement> {
    let strings: Vec<String> = serde_json::from_str(json.get()).ok()?;
    let [name, value, rest @ ..] = strings.as_slice() else { return None };
    let name = escape::to_bytes(name);
    let value = escape::to_bytes(value);

    Some(match rest.first() {
        Some(deadline) => RedisElement::ExpiringField(name, value, deadline.parse().ok()?),
        None => RedisElement::Field(name, value),
    })
}
