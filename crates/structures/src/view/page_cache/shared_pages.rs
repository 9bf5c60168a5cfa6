//! The inner pages that reads have checked, for later reads on the same node. A lookup in a large
//! collection then reads and checks only its leaf. On PostgreSQL, that saves `ZRANK` and similar
//! commands a round trip for each level of the tree.
//!
//! Every change to a tree also changes its head. A page is therefore shared only after its read has
//! validated the head, and it is reused only by reads that see the same state of that head.

use foldhash::fast::RandomState;
use kvstore_types::{Header, Revision, Timestamp};
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use crate::{formats::page::TreePage, hidden::part_keys::TreeId};

/// The memory for a page's slot in the cache and for the headers of its allocations.
const PAGE_OVERHEAD_BYTES: usize = 400;
/// The size of a typical inner page.
const TYPICAL_PAGE_BYTES: u64 = 2 << 10;

pub struct SharedPages(Cache<(TreeId, u64), PageOfHead, PageWeighter, RandomState>);

/// Identifies the contents of a page.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageVersion {
    pub(crate) tree: TreeId,
    pub(crate) number: u64,
    pub(crate) head: HeadState,
}

/// The time tells two writes apart even if a restored database has repeated a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeadState {
    revision: Revision,
    updated_at: Timestamp,
}

/// The pages that a view will share once it has validated their heads.
pub(crate) type UnsharedPages = Vec<(PageVersion, TreePage)>;

#[derive(Clone)]
struct PageOfHead {
    head: HeadState,
    page: TreePage,
}

impl SharedPages {
    pub fn new(capacity_bytes: u64) -> Self {
        let options = OptionsBuilder::new()
            .estimated_items_capacity((capacity_bytes / TYPICAL_PAGE_BYTES) as usize)
            .weight_capacity(capacity_bytes)
            .build()
            .expect("both capacities are set");
        Self(Cache::with_options(options, PageWeighter, RandomState::default(), Default::default()))
    }

    pub(crate) fn get(&self, version: &PageVersion) -> Option<TreePage> {
        let shared = self.0.get(&(version.tree, version.number))?;
        (shared.head == version.head).then_some(shared.page)
    }

    pub(crate) fn share(&self, pages: UnsharedPages) {
        for (PageVersion { tree, number, head }, page) in pages {
            self.0.insert((tree, number), PageOfHead { head, page: page.detached() });
        }
    }
}

impl HeadState {
    pub(crate) const fn of(header: &Header) -> Self {
        Self { revision: header.revision, updated_at: header.updated_at }
    }
}

#[derive(Clone)]
struct PageWeighter;

impl Weighter<(TreeId, u64), PageOfHead> for PageWeighter {
    fn weight(&self, _: &(TreeId, u64), shared: &PageOfHead) -> u64 {
        (shared.page.memory_bytes() + PAGE_OVERHEAD_BYTES) as u64
    }
}
