//! The requests and background tasks that work on the collections of [`kvstore_structures`].
//!
//! | Purpose | Modules |
//! |---|---|
//! | HTTP requests | [`append`], [`pagination`], [`patches`], [`documents`] |
//! | Background tasks | [`garbage_collector`] for deleted trees, [`reclamation`] for expired fields |

mod append;
mod documents;
#[cfg(test)]
mod field_ttl_tests;
mod garbage_collector;
mod pagination;
mod patches;
#[cfg(test)]
mod probation_tests;
mod reclamation;
mod size;
#[cfg(test)]
mod tests;

pub use self::{
    append::{
        request::{AppendElements, AppendExtras, AppendOutcome},
        staging::AppendStage,
    },
    pagination::request::{ElementsOutcome, ElementsPage, ElementsQuery},
    reclamation::round::reclaimed_fields,
};
pub(crate) use self::{
    documents::{
        change_feed::{AssembledPage, WatchedDocuments},
        is_hash_head,
        listing::FieldTtlListing,
        snapshot_listing::{HashListing, is_paged_collection},
    },
    garbage_collector::{
        idle_rounds::{IdleRounds, RoundSummary},
        round_timer::RoundTimer,
    },
    pagination::read_elements_page,
};
