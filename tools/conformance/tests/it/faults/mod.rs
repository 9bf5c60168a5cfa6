//! Verifies that the suite can fail, by running it against stores that each have one deliberate
//! fault.
//!
//! Each faulty store wraps the reference model. A fault that its listed cases do not detect reveals
//! a gap in the suite.

mod faulty;
mod fixture;
mod store_fault;

use std::sync::Arc;

use kvstore_conformance::{CaseVerdict, Fixture, run_named};

use self::{fixture::FaultyFixture, store_fault::StoreFault};

/// Each fault and the cases that must detect it.
const FAULTS: &[(StoreFault, &[&str])] = &[
    (
        StoreFault::DropsEveryThirdPut,
        &[
            "version_counts_updates_since_the_key_was_created",
            "reads_are_never_behind_an_acknowledged_write",
        ],
    ),
    (
        StoreFault::ServesStaleReads,
        &[
            "every_kind_of_read_sees_an_acknowledged_write",
            "reads_are_never_behind_an_acknowledged_write",
        ],
    ),
    (
        StoreFault::SplitsBatches,
        &["batch_is_applied_atomically", "failed_condition_rejects_the_whole_batch"],
    ),
    (
        StoreFault::ShowsHalfABatch,
        &["readers_never_see_a_partial_batch", "pages_never_show_a_partial_batch"],
    ),
    (
        StoreFault::ChecksConditionsBeforeOrdering,
        &["concurrent_creates_have_one_winner", "counting_by_revision_loses_no_update"],
    ),
    (
        StoreFault::IgnoresConditions,
        &[
            "each_condition_passes_and_fails_as_specified",
            "revision_detects_a_recreated_key_but_version_does_not",
        ],
    ),
    (StoreFault::ReportsOnlyOneFailedItem, &["every_failed_item_is_reported"]),
    (
        StoreFault::UsesTheVersionAsRevision,
        &[
            "revision_detects_a_recreated_key_but_version_does_not",
            "revisions_are_never_shared_by_batches",
        ],
    ),
    (StoreFault::ResetsCreationTimes, &["updated_at_increases_while_the_clock_is_stopped"]),
    (StoreFault::AppliesDeletesOfMissingKeys, &["deleting_missing_keys_changes_nothing"]),
    (StoreFault::RepeatsTheCursor, &["pages_add_up_to_the_range", "paging_is_exact_under_writes"]),
    (
        StoreFault::SkipsAfterTheCursor,
        &["pages_add_up_to_the_range", "paging_is_exact_under_writes"],
    ),
    (StoreFault::EndsAfterOnePage, &["page_ends_at_its_entry_limit", "pages_add_up_to_the_range"]),
    (StoreFault::AlwaysReturnsACursor, &["full_page_has_a_cursor_only_if_more_entries_follow"]),
    (StoreFault::JoinsPages, &["page_ends_at_its_entry_limit", "page_ends_at_its_byte_limit"]),
    (StoreFault::IgnoresTheScanLimit, &["page_ends_at_its_scan_budget"]),
    (StoreFault::OrdersByUtf16, &["keys_are_ordered_by_their_bytes"]),
    (
        StoreFault::ExcludesTheEnd,
        &["start_and_end_are_inclusive", "start_end_and_prefix_restrict_together"],
    ),
    (
        StoreFault::ScansKeyByKey,
        &["page_is_a_consistent_snapshot", "pages_never_show_a_partial_batch"],
    ),
    (
        StoreFault::ReadsManyOneByOne,
        &["multi_key_read_uses_one_snapshot", "readers_never_see_a_partial_batch"],
    ),
    (StoreFault::SortsMultiKeyReads, &["multi_key_read_preserves_the_requested_order"]),
    (StoreFault::ForgetsTheLengthInHeaders, &["header_reads_agree_with_full_reads"]),
    (
        StoreFault::TruncatesLargeValues,
        &["values_round_trip_byte_for_byte", "large_and_small_values_replace_each_other"],
    ),
    (
        StoreFault::IgnoresTtls,
        &["key_exists_until_exactly_its_expiry", "every_write_treats_an_expired_key_as_missing"],
    ),
    (StoreFault::KeepsAnEarlierExpiry, &["put_without_ttl_clears_the_expiry"]),
    (
        StoreFault::IgnoresIdempotencyKeys,
        &["retry_gets_the_original_outcome", "concurrent_retries_are_applied_once"],
    ),
    (StoreFault::RemembersFailures, &["failures_are_not_remembered"]),
    (
        StoreFault::RemembersForever,
        &[
            "idempotency_records_expire_after_a_day",
            "replay_does_not_extend_the_idempotency_record",
        ],
    ),
    (StoreFault::ForgetsMediaTypes, &["media_type_is_returned_with_its_value"]),
    (StoreFault::WritesWhatItChecks, &["check_does_not_modify_its_key"]),
    (StoreFault::ReportsRejectionsAsUnknown, &["shutdown_rejects_writes_as_not_applied"]),
    (
        StoreFault::LosesEverythingAtReopening,
        &["acknowledged_writes_survive_reopening", "idempotency_records_survive_reopening"],
    ),
    (
        StoreFault::RestoresAsIfWrittenNow,
        &[
            "restore_preserves_values_and_metadata",
            "restore_fails_after_another_write",
            "writes_after_a_restore_are_ordered_after_it",
        ],
    ),
    (StoreFault::LosesEverythingInACrash, &["acknowledged_writes_survive_a_crash"]),
];

#[test]
fn every_deliberate_fault_is_detected_by_its_listed_cases() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .expect("a runtime");
    for (fault, cases) in FAULTS {
        let factory = || FaultyFixture::of(*fault) as Arc<dyn Fixture>;
        let report = runtime
            .block_on(run_named(&factory, cases))
            .expect("the cases listed for the fault should exist");
        for result in report.results {
            let caught = matches!(&result.verdict, CaseVerdict::Failed(reason) if !reason.contains("timed out after"));
            assert!(caught, "{} does not catch {fault:?}: {:?}", result.name, result.verdict);
        }
    }
}

#[test]
fn the_wrapper_without_a_fault_passes_the_same_cases() {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(4)
        .enable_all()
        .build()
        .expect("a runtime");
    let mut names: Vec<_> = FAULTS.iter().flat_map(|(_, cases)| cases.iter().copied()).collect();
    names.sort_unstable();
    names.dedup();
    let factory = || FaultyFixture::of(StoreFault::None) as Arc<dyn Fixture>;
    let report =
        runtime.block_on(run_named(&factory, &names)).expect("all listed cases should exist");
    assert_eq!(
        report.failures(),
        Vec::<String>::new(),
        "cases that fail on a store without a fault"
    );
}
