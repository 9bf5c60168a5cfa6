//! Tests many members for membership in one set, as an intersection does. A paged set
//! normally looks up each member in its index. If there are many tests, it is cheaper to read the
//! hashes of all its members once.

use kvstore_storage::Reservation;

use crate::{
    TransactionView, ViewError,
    collections::{ranked_elements::RankedElements, tree::Direction},
    formats::head::PagedHead,
    hidden::part_keys::hash,
    limits::{MEMBERS_PER_LOOKUP, MEMBERS_PER_REMOTE_LOOKUP},
};

/// Tests many members for membership in one collection.
pub struct MemberFilter<'a> {
    elements: &'a RankedElements,
    /// The sorted hashes of all members, if reading them is cheaper than using the index.
    hashes: Option<(Vec<u128>, Reservation)>,
}

impl<'a> MemberFilter<'a> {
    /// Prepares for about this number of membership tests.
    pub(super) fn new(
        view: &mut TransactionView,
        elements: &'a RankedElements,
        tests: u64,
    ) -> Result<Self, ViewError> {
        let mut filter = Self { elements, hashes: None };
        let members_per_lookup =
            if view.reads_locally() { MEMBERS_PER_LOOKUP } else { MEMBERS_PER_REMOTE_LOOKUP };

        // Reading all members pays off if it costs less than one index lookup for each test.
        if let Some(head) = elements.paged_head()
            && head.length / members_per_lookup < tests
            && let Some(bytes) = (head.length as usize).checked_mul(size_of::<u128>())
            && let Ok(reservation) = view.reserve(bytes)
        {
            filter.hashes = Some((sorted_hashes(view, elements, *head)?, reservation));
        }
        Ok(filter)
    }

    /// Returns whether the collection has a member.
    pub fn contains(&self, view: &mut TransactionView, member: &[u8]) -> Result<bool, ViewError> {
        Ok(match &self.hashes {
            Some((hashes, _)) => hashes.binary_search(&hash(member)).is_ok(),
            None => self.elements.sort_key_of(view, member)?.is_some(),
        })
    }
}

/// Returns the hashes of all members of a paged collection in ascending order.
fn sorted_hashes(
    view: &mut TransactionView,
    elements: &RankedElements,
    head: PagedHead,
) -> Result<Vec<u128>, ViewError> {
    let mut paged = elements.paged(view, head);
    let mut range = 0..head.length;
    let mut hashes = Vec::with_capacity(head.length as usize);
    while !range.is_empty() {
        for cell in &paged.next_cells(&mut range, Direction::Forward)? {
            hashes.push(paged.member_hash(cell)?);
        }
    }

    hashes.sort_unstable();
    Ok(hashes)
}
