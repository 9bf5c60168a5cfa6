//! Keeps the tree pages that a view has read or written. All commands that share the view then
//! check a page and build its key only once.
//!
//! A read looks for a page in three places, in this order:
//!
//! 1. `parts.pages` belongs to the view. It can start with the pages of the previous commit.
//! 2. `shared_pages` belongs to the node, and serves only reads that take no locks. A page waits in
//!    `parts.unshared_pages` until the view has confirmed that the collection has not changed.
//! 3. `read_part` returns the undecoded page, from the view's pending writes or from the store.
//!
//! A *head* is the value under a collection's key. Every change of a tree also rewrites its head,
//! so an unchanged head shows that the cached pages are current.

pub(crate) mod committed_pages;
pub(crate) mod shared_pages;
pub(crate) mod split_heads;

use kvstore_types::{CollectionKind, Key};

use self::{committed_pages::CommittedPages, shared_pages::PageVersion};
use super::{head::CollectionHead, page::TreePage, part_keys::TreeId};
use crate::{TransactionView, ViewError, limits::CHECKED_PAGES_MAX};

impl TransactionView {
    /// Takes over the pages of those collections that are unchanged since an earlier commit.
    pub(crate) fn adopt_pages(&mut self, committed: &CommittedPages) {
        for (key, revision) in &committed.heads {
            let entry = self.stored_entry(key).filter(|entry| entry.header.revision == *revision);
            let head = entry.and_then(|entry| {
                let kind = CollectionKind::of(entry.media_type.as_ref())?;
                CollectionHead::decode(kind, entry.value.as_ref()?).ok()
            });

            for tree in head.iter().flat_map(CollectionHead::trees) {
                let pages = committed.pages.iter().filter(|((owner, _), _)| *owner == tree);
                self.parts.pages.extend(pages.map(|(id, page)| (*id, page.clone())));
                self.parts.needs_validation = true;
            }
        }
    }

    /// Reads a page of a tree that `head` owns. Returns `None` if the page is missing or malformed.
    pub(super) fn read_page(
        &mut self,
        head: &Key,
        tree: TreeId,
        number: u64,
        key_bytes: usize,
    ) -> Result<Option<TreePage>, ViewError> {
        if let Some(page) = self.parts.pages.get(&(tree, number)).map(|(_, page)| page.clone()) {
            return self.check_time().map(|()| Some(page));
        }

        // Another view may already have decoded the page for the same state of the head.
        let version = self.shareable_head(head).map(|head| PageVersion { tree, number, head });
        if let Some(page) = version.and_then(|version| self.shared_pages().get(&version)) {
            return self.check_time().map(|()| Some(page));
        }

        let key = tree.part_key(number);
        let Some(page) = self.read_part(&key)?.and_then(|bytes| TreePage::decode(bytes, key_bytes))
        else {
            return Ok(None);
        };

        // Only inner pages are offered to other views. A large tree has too many leaves for any one
        // of them to be needed again soon.
        if let Some(version) = version
            && page.level() > 0
            && self.parts.unshared_pages.len() < CHECKED_PAGES_MAX
        {
            self.parts.unshared_pages.push((version, page.clone()));
        }

        if self.parts.pages.len() >= CHECKED_PAGES_MAX {
            self.parts.pages.clear();
        }
        self.parts.pages.insert((tree, number), (key, page.clone()));
        Ok(Some(page))
    }

    /// Stores a page, or deletes it if `page` is `None`.
    pub(super) fn write_page(
        &mut self,
        tree: TreeId,
        number: u64,
        page: Option<TreePage>,
    ) -> Result<(), ViewError> {
        let bytes = page.as_ref().map(|page| page.bytes().clone());
        let key = match (self.parts.pages.get_mut(&(tree, number)), page) {
            // Replacing an element usually leaves the pages above its leaf unchanged.
            (Some((_, cached)), Some(page)) if cached.bytes() == page.bytes() => return Ok(()),
            (Some((key, cached)), Some(page)) => {
                *cached = page;
                key.clone()
            }
            // The page is deleted or is not cached. A write never adds a page to the cache.
            _ => {
                self.parts.pages.remove(&(tree, number));
                tree.part_key(number)
            }
        };

        // The cache may already hold the new page, which must not be read if the write fails.
        let result = self.write_part(&key, bytes, None);
        if result.is_err() {
            self.parts.pages.clear();
        }
        result
    }
}
