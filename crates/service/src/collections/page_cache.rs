//! Keeps the tree pages that a view has read or written. All commands that share the view then
//! check a page and build its key only once.

use foldhash::HashMap;
use kvstore_types::Key;

use super::{page::TreePage, part_keys::TreeId};
use crate::{TransactionView, ViewError, limits::CHECKED_PAGES_MAX};

/// Each page with its key, by its tree and its number.
pub(crate) type PageCache = HashMap<(TreeId, u64), (Key, TreePage)>;

impl TransactionView {
    /// Returns `None` if the page is missing or malformed.
    pub(super) fn read_page(
        &mut self,
        tree: TreeId,
        number: u64,
        key_bytes: usize,
    ) -> Result<Option<TreePage>, ViewError> {
        if let Some(page) = self.parts.pages.get(&(tree, number)).map(|(_, page)| page.clone()) {
            return self.check_time().map(|()| Some(page));
        }
        let key = tree.part_key(number);
        let page = self.read_part(&key)?.and_then(|bytes| TreePage::decode(bytes, key_bytes));
        if self.parts.pages.len() >= CHECKED_PAGES_MAX {
            self.parts.pages.clear();
        }
        self.parts.pages.extend(page.clone().map(|page| ((tree, number), (key, page))));
        Ok(page)
    }

    /// Stores a page, or deletes it if `page` is `None`.
    pub(super) fn write_page(
        &mut self,
        tree: TreeId,
        number: u64,
        page: Option<TreePage>,
    ) -> Result<(), ViewError> {
        let bytes = page.as_ref().map(|page| page.bytes().clone());
        let Some((key, previous)) = self.parts.pages.remove(&(tree, number)) else {
            return self.write_part(&tree.part_key(number), bytes, None);
        };
        // Replacing an element usually leaves the pages above its leaf unchanged.
        if bytes.as_ref() != Some(previous.bytes()) {
            self.write_part(&key, bytes, None)?;
        }
        self.parts.pages.extend(page.map(|page| ((tree, number), (key, page))));
        Ok(())
    }
}
