//! Keeps the tree pages that a view has read or written. All commands that share the view then
//! check a page and build its key only once.
//!
//! A read looks for a page in three places, in this order:
//!
//! 1. `PageCache` belongs to the view. It can start with the pages of the previous commit.
//! 2. `SharedPages` belongs to the node, and serves only reads that take no locks. A page gets there
//!    once its view has confirmed that the collection has not changed.
//! 3. `read_part` returns the undecoded page, from the view's pending writes or from the store.
//!
//! Every change of a tree also rewrites its head, so an unchanged head shows that the cached pages
//! are current.

pub(crate) mod committed_pages;
pub(crate) mod shared_pages;
pub(crate) mod split_heads;

use std::sync::Arc;

use foldhash::HashSet;
use kvstore_types::{CollectionKind, Key};

use self::{
    committed_pages::{CheckedPages, CommittedPages},
    shared_pages::{PageVersion, SharedPages, UnsharedPages},
    split_heads::SplitHeads,
};
use crate::{
    TransactionView, ViewError,
    formats::{head::CollectionHead, page::TreePage},
    hidden::part_keys::TreeId,
    limits::CHECKED_PAGES_MAX,
};

/// The pages that a view has read from the trees of its collections.
pub(crate) struct PageCache {
    /// These include pending writes.
    pages: CheckedPages,
    shared: Arc<SharedPages>,
    unshared: UnsharedPages,
    split_heads: SplitHeads,
    /// The trees that were created in this view, so the store has none of their parts.
    new_trees: HashSet<TreeId>,
    /// Whether a large element has been read since the last change to a paged collection.
    has_read_large_element: bool,
}

impl PageCache {
    #[inline(always)]
    pub(crate) fn new(shared: Arc<SharedPages>) -> Self {
        Self {
            pages: CheckedPages::default(),
            shared,
            unshared: UnsharedPages::new(),
            split_heads: SplitHeads::default(),
            new_trees: HashSet::default(),
            has_read_large_element: false,
        }
    }

    pub(crate) fn has_page(&self, tree: TreeId, number: u64) -> bool {
        self.pages.contains_key(&(tree, number))
    }

    pub(crate) fn forget_pages(&mut self) {
        self.pages.clear();
    }

    pub(crate) fn into_pages(self) -> CheckedPages {
        self.pages
    }

    /// Shares the inner pages of a read without locks, if it has validated their heads.
    pub(crate) fn finish_read(&mut self, is_valid: bool) {
        let pages = std::mem::take(&mut self.unshared);
        if is_valid {
            self.shared.share(pages);
        }
    }
}

impl TransactionView {
    pub(crate) const fn split_heads(&mut self) -> &mut SplitHeads {
        &mut self.page_cache().split_heads
    }

    /// Records that a tree was created in this view, so that the store has none of its parts.
    pub(crate) fn add_new_tree(&mut self, tree: TreeId) {
        self.page_cache().new_trees.insert(tree);
    }

    pub(crate) fn is_new_tree(&mut self, tree: TreeId) -> bool {
        self.page_cache().new_trees.contains(&tree)
    }

    pub(crate) const fn record_large_element_read(&mut self) {
        self.page_cache().has_read_large_element = true;
    }

    /// Returns whether a large element has been read since the last call.
    pub(crate) fn take_large_element_read(&mut self) -> bool {
        std::mem::take(&mut self.page_cache().has_read_large_element)
    }

    /// Takes over the pages of those collections that are unchanged since an earlier commit.
    pub fn adopt_pages(&mut self, committed: &CommittedPages) {
        for (key, revision) in &committed.heads {
            let entry = self.stored_entry(key).filter(|entry| entry.header.revision == *revision);
            let head = entry.and_then(|entry| {
                let kind = CollectionKind::of(entry.media_type.as_ref())?;
                CollectionHead::decode(kind, entry.value.as_ref()?).ok()
            });

            for tree in head.iter().flat_map(CollectionHead::trees) {
                let pages = committed.pages.iter().filter(|((owner, _), _)| *owner == tree);
                self.page_cache().pages.extend(pages.map(|(id, page)| (*id, page.clone())));
                self.depend_on_heads();
            }
        }
    }

    /// Reads a page of a tree that `head` owns. Returns `None` if the page is missing or malformed.
    pub(crate) fn read_page(
        &mut self,
        head: &Key,
        tree: TreeId,
        number: u64,
        key_bytes: usize,
    ) -> Result<Option<TreePage>, ViewError> {
        if let Some(page) =
            self.page_cache().pages.get(&(tree, number)).map(|(_, page)| page.clone())
        {
            return self.check_time().map(|()| Some(page));
        }

        // Another view may already have decoded the page for the same state of the head.
        let version = self.shareable_head(head).map(|head| PageVersion { tree, number, head });
        if let Some(page) = version.and_then(|version| self.page_cache().shared.get(&version)) {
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
            && self.page_cache().unshared.len() < CHECKED_PAGES_MAX
        {
            self.page_cache().unshared.push((version, page.clone()));
        }

        if self.page_cache().pages.len() >= CHECKED_PAGES_MAX {
            self.page_cache().pages.clear();
        }
        self.page_cache().pages.insert((tree, number), (key, page.clone()));
        Ok(Some(page))
    }

    /// Stores a page, or deletes it if `page` is `None`.
    pub(crate) fn write_page(
        &mut self,
        tree: TreeId,
        number: u64,
        page: Option<TreePage>,
    ) -> Result<(), ViewError> {
        let bytes = page.as_ref().map(|page| page.bytes().clone());
        let key = match (self.page_cache().pages.get_mut(&(tree, number)), page) {
            // Replacing an element usually leaves the pages above its leaf unchanged.
            (Some((_, cached)), Some(page)) if cached.bytes() == page.bytes() => return Ok(()),
            (Some((key, cached)), Some(page)) => {
                *cached = page;
                key.clone()
            }
            // The page is deleted or is not cached. A write never adds a page to the cache.
            _ => {
                self.page_cache().pages.remove(&(tree, number));
                tree.part_key(number)
            }
        };

        // The cache may already hold the new page, which must not be read if the write fails.
        let result = self.write_part(&key, bytes, None);
        if result.is_err() {
            self.page_cache().pages.clear();
        }
        result
    }
}
