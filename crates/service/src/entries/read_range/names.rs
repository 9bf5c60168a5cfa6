//! Looks up the original Redis names of listed keys. A Redis name that is too long for a key is
//! shortened, and the original is stored in a separate record.

use bytes::Bytes;
use kvstore_structures::{PageSource, ServiceError, read_names};
use kvstore_types::{Consistency, Key, Page};

use crate::{Service, Session, limits::PAGE_NAME_BYTES_MAX};

impl Session<'_> {
    /// Returns the original Redis names of the keys on a page. If the names are large, this shortens
    /// the page.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn names_on_page(&self, page: &mut Page) -> Result<Vec<(Key, Bytes)>, ServiceError> {
        names_on_page(self.name_source(), page).await
    }
}

impl Service {
    /// Returns the original Redis names of a leading part of `keys`, which has at least one key. A
    /// Redis name that is too long for a key is shortened, and the original is stored in a separate
    /// record. The result is `None` for a key without such a record. This checks no permissions.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn original_names(&self, keys: &[Key]) -> Result<Vec<Option<Bytes>>, ServiceError> {
        Ok(read_names(self.name_source(), keys).await?)
    }

    fn name_source(&self) -> PageSource<'_> {
        // The caller has read the keys from this node, and each name record was written with its key.
        PageSource::Store(&*self.store, self.store.consistency_after(Consistency::Linearizable))
    }
}

/// See [`Session::names_on_page`].
pub(crate) async fn names_on_page(
    source: PageSource<'_>,
    page: &mut Page,
) -> Result<Vec<(Key, Bytes)>, ServiceError> {
    let keys: Vec<Key> = page.entries.iter().map(|entry| entry.key.clone()).collect();
    let mut names = Vec::new();
    let mut bytes = 0;
    let mut examined_count = 0;

    while examined_count < keys.len() {
        // One read may cover only the first few of the remaining keys.
        let (_, remaining) = keys.split_at(examined_count);
        let found = read_names(source, remaining).await?;

        for (key, name) in remaining.iter().zip(found) {
            examined_count += 1;
            let Some(name) = name else { continue };
            bytes += name.len();
            names.push((key.clone(), name));

            if bytes >= PAGE_NAME_BYTES_MAX && examined_count < keys.len() {
                page.entries.truncate(examined_count);
                page.next = Some(key.clone());
                return Ok(names);
            }
        }
    }
    Ok(names)
}
