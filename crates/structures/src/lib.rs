//! The view of a transaction, and the Redis data structures that are built on it.
//!
//! A command is a synchronous function on a [`TransactionView`]. It opens a [`Collection`] or a
//! [`Hash`], which reads and writes ordinary entries in that view. The view then becomes one batch,
//! whose conditions require that the entries that were read are unchanged. This crate neither locks,
//! retries nor commits. The service does that, and knows nothing of the stored forms.
//!
//! No layer in this table uses a layer above it:
//!
//! | Layer | Contents |
//! |---|---|
//! | `transaction.rs` | Running a transaction's closure, and reading a key of any type |
//! | `hash/` | Hashes, in all three of their stored forms |
//! | `collections/` | Lists, sets, sorted sets, streams, and the hashes that are not JSON objects |
//! | `view/` | Pending writes, savepoints, reads from the store, and the conditions of the commit |
//! | `access/`, `formats/` | The caller's permissions, and the bytes of documents, heads and pages |
//! | `hidden/` | The keys that clients cannot use, such as those of pages and messages |
//!
//! # `ZADD`
//!
//! The command takes these steps within [`TransactionView::atomically`]:
//!
//! 1. [`Collection::open_for_write`] checks the permission, and decodes the key's value, its *head*.
//! 2. [`Collection::sort_key_of`] finds the member's old score, in the head of a small set or in an
//!    index entry of a large one.
//! 3. [`Collection::set_score`] finds the member's new rank and moves it there. In a large set, that
//!    writes the changed pages of a B+tree and the index entry to the view.
//! 4. [`Collection::save`] writes the head, after moving the elements to a tree if they have outgrown
//!    it.
//!
//! # `HSET`
//!
//! 1. [`Hash::set_all`] checks the permission, and reads the key's value.
//! 2. If that is the head of a collection, it takes the steps of `ZADD` with [`Collection::set_field`].
//! 3. Otherwise it parses the JSON object, and sets the fields there. If the key was missing or its value
//!    very small, the object is written back at once. Otherwise it stays parsed in the view, where the
//!    next command finds it. One very long name or value makes the hash a collection right away.
//! 4. [`TransactionView::run_transaction`] finally serializes that object, or converts it to a
//!    collection if it has become large.

mod access;
mod collections;
mod error;
mod formats;
mod hash;
mod hidden;
pub mod limits;
mod rejections;
mod settings;
#[cfg(test)]
mod tests;
mod transaction;
mod view;
mod view_error;

pub use access::{
    caller::{Caller, ROOT_NAME},
    grant::PermissionGrant,
    permission::Permission,
};
pub use collections::{
    collection::{Collection, SavedForm, member_filter::MemberFilter},
    field_ttls::{
        FieldExpiry, FieldTtl,
        expiry::rank_count,
        new_deadlines::{new_deadline_count, take_passed_deadline},
    },
    groups::{
        Consumer, ConsumerGroup, StreamGroups, export_cursor::GroupCursor,
        pending_entries::PendingEntry, size::GroupsSize,
    },
    paged::{
        prefetch::MemberUse,
        scan_cursor::{END_OF_SCAN, START_OF_SCAN, cursor_of},
    },
};
pub use error::ServiceError;
pub use formats::{
    document::json_number,
    element::{
        Element,
        deadline::FieldDeadline,
        has_members,
        json_chunks::json_chunks,
        json_string::write_json_string,
        score::{format_double, parse_score, score_key},
        stream_id::{DEFAULT_SEQUENCE, format_stream_id, parse_stream_id},
    },
    head::{
        CollectionHead, HeadBody, StreamCounters, client_heads::check_inline_head,
        expiry::HeadExpiry, has_field_ttls, is_paged_head,
    },
    size::CollectionSize,
    value::{KeyExpiry, TransactionValue},
};
pub use hash::{Columns, Hash, editor::HashEditor, writes::EditScope};
pub use hidden::{
    channel::Channel,
    function_libraries::{FunctionLibraries, FunctionLibrary, LibrariesDigest, LibraryFunction},
    long_names::LongName,
    message_keys::Audience,
    messages,
    name_reads::{read_names, record_sizes},
    node_messages::{NodeMessageId, NodeMessageKind},
    part_keys,
    visible_page::{PageSource, read_page, read_page_from},
};
pub use rejections::{PendingRejection, register_rejection_metrics};
pub use settings::CollectionSettings;
pub use view::{
    PendingCommit, TransactionView,
    commit_revisions::CommitRevisions,
    concurrent_reads::read_concurrently,
    current::KeyUsage,
    deletion_audit::DeletionAudit,
    guesses::{EarlierReads, GuessedRun, Verification},
    listings::DeletedPage,
    page_cache::{
        committed_pages::{CheckedPages, CommittedPages},
        shared_pages::SharedPages,
    },
    parts::AwaitedPart,
    source::ViewSource,
    store_reader::{Interruption, ReadBarrier},
};
pub use view_error::ViewError;
