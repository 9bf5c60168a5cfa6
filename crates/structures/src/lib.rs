//! The view of a transaction, and the data structures that are built on it.

mod access;
mod collections;
mod error;
mod formats;
mod hidden;
mod keys;
pub mod limits;
mod rejections;
mod settings;
#[cfg(test)]
mod tests;
mod view;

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
        expiry::HeadExpiry, has_field_ttls,
    },
    size::CollectionSize,
    value::{KeyExpiry, TransactionValue},
};
pub use hidden::{
    channel::Channel,
    function_libraries::{FunctionLibraries, FunctionLibrary, LibrariesDigest, LibraryFunction},
    long_names::LongName,
    message_keys::Audience,
    messages,
    name_reads::{read_names, record_sizes},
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
    error::ViewError,
    guesses::{EarlierReads, GuessedRun, Verification},
    page_cache::{
        committed_pages::{CheckedPages, CommittedPages},
        shared_pages::SharedPages,
    },
    parts::AwaitedPart,
    source::ViewSource,
    store_reader::{Interruption, ReadBarrier},
};
