//! The deliberate faults, and how they distort the results of a correct store.

use kvstore_types::{Applied, Entry, Header, Page, Projection, RangeQuery, Revision};

/// The deliberate fault of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreFault {
    None,
    DropsEveryThirdPut,
    ServesStaleReads,
    SplitsBatches,
    ShowsHalfABatch,
    ChecksConditionsBeforeOrdering,
    IgnoresConditions,
    ReportsOnlyOneFailedItem,
    UsesTheVersionAsRevision,
    ResetsCreationTimes,
    AppliesDeletesOfMissingKeys,
    ForgetsMediaTypes,
    WritesWhatItChecks,
    RepeatsTheCursor,
    SkipsAfterTheCursor,
    EndsAfterOnePage,
    AlwaysReturnsACursor,
    JoinsPages,
    IgnoresTheScanLimit,
    OrdersByUtf16,
    ExcludesTheEnd,
    ScansKeyByKey,
    ReadsManyOneByOne,
    SortsMultiKeyReads,
    ForgetsTheLengthInHeaders,
    TruncatesLargeValues,
    IgnoresTtls,
    KeepsAnEarlierExpiry,
    IgnoresIdempotencyKeys,
    RemembersFailures,
    RemembersForever,
    ReportsRejectionsAsUnknown,
    LosesEverythingAtReopening,
    LosesEverythingInACrash,
    RestoresAsIfWrittenNow,
}

impl StoreFault {
    pub(super) fn distort_header(self, header: &mut Header) {
        match self {
            Self::UsesTheVersionAsRevision => header.revision = Revision(header.version),
            Self::ResetsCreationTimes => header.created_at = header.updated_at,
            _ => {}
        }
    }

    pub(super) fn distort_entry(self, mut entry: Entry, projection: Projection) -> Entry {
        self.distort_header(&mut entry.header);
        if self == Self::ForgetsMediaTypes {
            entry.media_type = None;
        }
        match &mut entry.value {
            Some(value) if self == Self::TruncatesLargeValues => value.truncate(4096),
            None if self == Self::ForgetsTheLengthInHeaders && projection == Projection::Header => {
                entry.header.value_len = 0
            }
            _ => {}
        }
        entry
    }

    pub(super) fn distort_applied(self, mut result: Applied) -> Applied {
        for item in &mut result.items {
            if let Some(header) = &mut item.header {
                self.distort_header(header);
            }
        }
        if self == Self::UsesTheVersionAsRevision
            && let Some(header) = result.items.iter().find_map(|item| item.header)
        {
            result.revision = header.revision;
        }
        result
    }

    pub(super) fn distort_page(self, mut page: Page, scan: &RangeQuery) -> Page {
        match self {
            Self::OrdersByUtf16 => {
                page.entries.sort_by(|a, b| {
                    a.key.as_str().encode_utf16().cmp(b.key.as_str().encode_utf16())
                });
                if scan.reverse {
                    page.entries.reverse();
                }
            }
            Self::ExcludesTheEnd => {
                let end = scan.range.upper();
                page.entries.retain(|entry| Some([entry.key.as_bytes(), &[0]].concat()) != end);
            }
            Self::RepeatsTheCursor if page.next.is_some() && page.entries.len() > 1 => {
                page.next = page.entries.iter().rev().nth(1).map(|entry| entry.key.clone());
            }
            Self::SkipsAfterTheCursor if scan.after.is_some() && !page.entries.is_empty() => {
                drop(page.entries.remove(0))
            }
            Self::EndsAfterOnePage => page.next = None,
            Self::AlwaysReturnsACursor => {
                page.next = page.next.or_else(|| page.entries.last().map(|entry| entry.key.clone()))
            }
            _ => {}
        }
        page
    }
}
