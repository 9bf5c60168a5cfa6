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
mod append_elements;
mod append_idempotency;
mod append_request;
mod client_heads;
mod collection;
mod collection_edits;
mod collection_reads;
mod collection_size;
mod collector;
mod copy;
mod current_documents;
mod dead_trees;
mod documents;
mod element;
mod element_chunks;
mod element_cursor;
mod elements;
mod elements_page;
mod expired_fields;
mod field_deadline;
mod field_expiry;
mod field_positions;
mod field_prefetch;
mod field_ttl;
mod field_ttl_listing;
#[cfg(test)]
mod field_ttl_tests;
mod fields;
mod forwarded_appends;
mod forwarded_merges;
mod group_cursor;
mod group_directories;
mod group_import;
mod group_records;
mod group_size;
mod group_tables;
mod groups;
mod hash_json;
mod hash_merge;
mod head;
mod idle_rounds;
mod inline;
mod json_skipping;
mod latest_documents;
mod leaf_cell;
mod listed_documents;
mod member_filter;
mod member_ranks;
mod members;
mod merged_batch;
mod page;
mod page_cache;
mod page_contents;
mod page_reader;
mod paged;
mod paged_moves;
mod paged_ranges;
mod paged_splice;
mod part_keys;
mod patch_hash;
mod patches;
mod pending_entries;
mod positions;
mod prefetch;
#[cfg(test)]
mod probation_tests;
mod reclaim;
mod reclaim_pace;
mod reclaim_round;
mod reminder_state;
mod reminders;
mod requests;
mod save;
mod save_field_ttls;
mod scan;
mod scan_cursor;
mod scan_index;
mod settings;
mod sorted_table;
mod staging;
mod stream_ids;
#[cfg(test)]
mod tests;
mod tree;
mod tree_deletion;
mod watched;

pub use self::{
    append_request::{AppendElements, AppendExtras, AppendOutcome},
    collection::Collection,
    element::{Element, format_double, format_stream_id, parse_score, parse_stream_id, score_key},
    elements_page::{ElementsOutcome, ElementsPage, ElementsQuery},
    field_deadline::FieldDeadline,
    field_ttl::{FieldExpiry, FieldTtl},
    group_size::GroupsSize,
    group_tables::StreamGroups,
    groups::{Consumer, ConsumerGroup},
    head::{StreamCounters, has_field_ttls},
    member_filter::MemberFilter,
    pending_entries::PendingEntry,
    prefetch::MemberUse,
    reclaim_round::reclaimed_fields,
    settings::CollectionSettings,
    staging::AppendStage,
};
pub(crate) use self::{
    client_heads::check_inline_head,
    collection_size::CollectionSize,
    documents::is_hash_head,
    head::is_paged_head,
    idle_rounds::{IdleRounds, RoundSummary},
    listed_documents::FieldTtlListing,
    page_cache::{
        PageCache,
        committed_pages::{CheckedPages, CommittedPages},
        shared_pages::{HeadState, SharedPages},
    },
    part_keys::{
        AFTER_PARTS, BEFORE_PARTS, LIBRARIES_DIGEST_KEY, LIBRARIES_KEY, TreeId, is_part,
        is_staged_head, name_record_key, name_record_keys,
    },
    watched::{AssembledPage, WatchedDocuments},
};
