//! Lists, sets, sorted sets, streams, large hashes and hashes with field TTLs, built from ordinary
//! entries.
//!
//! The entry under a collection's key is its *head*. It holds the expiry, and its media type names
//! the kind of collection. A small collection is stored *inline*, as JSON in its head. A large one
//! is *paged*, which means that its head names a counted B+tree. The pages of that tree are
//! [parts](part_keys). A paged collection stays paged until it is
//! empty. Elements are ordered by their [sort key](element), and the *rank* of an element is the
//! number of elements that precede it.
//!
//! Commands use ordinary reads and commit one batch, so no store needs to know about collections.
//! Storing one entry per element would write less data. However, each pop from a queue would then
//! scan over the tombstones of earlier pops, and finding an element by rank would take linear time.
//!
//! Every change rewrites the head, so the head's revision guards the tree's parts. A transaction
//! reads parts without conditions and validates only the head. It may therefore see parts of
//! different ages before its validation fails, and the tree must report any inconsistency as an
//! error.
//!
//! Deleting or overwriting a head takes constant time. The garbage collector removes the parts
//! later.
//!
//! A command works on a [`Collection`]. No layer in this table uses a layer above it:
//!
//! | Layer | Modules |
//! |---|---|
//! | HTTP requests | [`append`], [`pagination`], [`patches`], [`documents`] |
//! | Background tasks | [`garbage_collector`] for deleted trees, [`reclamation`] for expired fields |
//! | An open collection | [`collection`] |
//! | Its state | [`field_ttls`], [`groups`], [`ranked_elements`] |
//! | Storage | [`paged`], [`page_cache`], [`head`], [`inline`], [`tree`], [`page`] |
//! | Elements and keys | [`element`], [`part_keys`] |
//!
//! To follow a hash's field from `HEXPIRE` to its deletion, start in [`field_ttls`].

mod append;
mod collection;
mod documents;
mod element;
#[cfg(test)]
mod field_ttl_tests;
mod field_ttls;
mod garbage_collector;
mod groups;
mod head;
mod inline;
mod owner_records;
mod page;
mod page_cache;
mod paged;
mod pagination;
mod part_keys;
mod patches;
#[cfg(test)]
mod probation_tests;
mod ranked_elements;
mod reclamation;
mod settings;
mod size;
mod tasks;
#[cfg(test)]
mod tests;
mod tree;

pub use self::{
    append::{
        request::{AppendElements, AppendExtras, AppendOutcome},
        staging::AppendStage,
    },
    collection::{Collection, member_filter::MemberFilter},
    element::{
        Element, deadline::FieldDeadline, format_double, format_stream_id, parse_score,
        parse_stream_id, score_key,
    },
    field_ttls::{FieldExpiry, FieldTtl},
    groups::{
        Consumer, ConsumerGroup, StreamGroups, pending_entries::PendingEntry, size::GroupsSize,
    },
    head::{StreamCounters, has_field_ttls},
    paged::prefetch::MemberUse,
    pagination::request::{ElementsOutcome, ElementsPage, ElementsQuery},
    reclamation::round::reclaimed_fields,
    settings::CollectionSettings,
};
pub(crate) use self::{
    documents::{
        change_feed::{AssembledPage, WatchedDocuments},
        is_hash_head,
        listing::FieldTtlListing,
    },
    garbage_collector::idle_rounds::{IdleRounds, RoundSummary},
    head::{client_heads::check_inline_head, expiry::HeadExpiry, is_paged_head},
    page_cache::{
        PageCache,
        committed_pages::{CheckedPages, CommittedPages},
        shared_pages::{HeadState, SharedPages},
    },
    part_keys::{
        AFTER_PARTS, BEFORE_PARTS, LIBRARIES_DIGEST_KEY, LIBRARIES_KEY, TreeId, is_index_entry,
        is_part, is_staged_head, name_record_key, name_record_keys,
    },
    size::CollectionSize,
};
