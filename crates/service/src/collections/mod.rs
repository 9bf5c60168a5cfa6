//! Lists, sets, sorted sets, streams, large hashes and hashes with field TTLs, built from ordinary
//! entries.
//!
//! The entry under a collection's key is its *head*. It holds the expiry, and its media type names
//! the kind of collection. A small collection is stored *inline*, as JSON in its head. A large one
//! is *paged*: its head names a counted B+tree whose *parts* are entries under a reserved prefix.
//! A paged collection stays paged until it is empty.
//!
//! Commands use ordinary reads and commit one batch, so no store needs to know about collections.
//! Storing one entry per element would write less data. However, each pop from a queue would then
//! scan over the tombstones of earlier pops, and finding an element by rank would take linear time.
//!
//! Every change rewrites the head, so the head's revision guards all parts. A transaction reads
//! parts without conditions and validates only the head. It may therefore see parts of different
//! ages before its validation fails, and the tree must report any inconsistency as an error.
//!
//! Deleting or overwriting a head takes constant time. The garbage collector removes the parts
//! later.

mod append;
mod collection;
mod collector;
mod committed_pages;
mod copy;
mod documents;
mod element;
mod element_chunks;
mod elements;
mod expired_fields;
mod field_deadline;
#[cfg(test)]
mod field_ttl_tests;
mod fields;
mod forwarded_merges;
mod group_records;
mod group_size;
mod group_tables;
mod groups;
mod head;
mod inline;
mod members;
mod page;
mod page_cache;
mod paged;
mod part_keys;
mod patches;
mod prefetch;
mod reminder_state;
mod reminders;
mod requests;
mod save;
mod scan;
mod settings;
mod shared_pages;
mod split_heads;
mod staging;
#[cfg(test)]
mod tests;
mod tree;
mod watched;

pub use self::{
    append::{AppendElements, AppendExtras, AppendOutcome},
    collection::Collection,
    element::{Element, format_double, format_stream_id, parse_score, parse_stream_id, score_key},
    elements::{ElementsOutcome, ElementsPage, ElementsQuery},
    expired_fields::reclaimed_fields,
    field_deadline::FieldDeadline,
    fields::{FieldExpiry, FieldTtl},
    group_size::GroupsSize,
    group_tables::StreamGroups,
    groups::{Consumer, ConsumerGroup, PendingEntry},
    head::{StreamCounters, has_field_ttls},
    members::MemberFilter,
    prefetch::MemberUse,
    settings::CollectionSettings,
    staging::AppendStage,
};
pub(crate) use self::{
    committed_pages::{CheckedPages, CommittedPages},
    documents::{FieldTtlListing, is_hash_head},
    head::{CollectionSize, check_inline_head, is_paged_head},
    part_keys::{
        AFTER_PARTS, BEFORE_PARTS, TreeId, is_part, is_staged_head, name_record_key,
        name_record_keys,
    },
    shared_pages::{HeadState, SharedPages, UnsharedPages},
    split_heads::SplitHeads,
    watched::{AssembledPage, WatchedDocuments},
};
