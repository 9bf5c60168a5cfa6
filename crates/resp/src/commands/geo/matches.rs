//! Reads the members of a sorted set that are inside the area of a search, and applies the order
//! and the count. Their memory is [charged](CommandContext::charge) to the reply budget.

use bytes::Bytes;
use kvstore_structures::{Collection, Element, score_key};

use super::search_options::{DistanceOrder, SearchOptions, SearchRequest};
use crate::{
    commands::collections::{range_replies::detached, ranks::Direction::Forward},
    data::geo::{area::Area, candidates::Candidates, geohash::Geohash},
    error::CommandError,
    handler::command::CommandContext,
    limits::INLINE_GEO_MEMBERS_MAX,
};

/// A member inside the area.
pub(super) struct GeoMatch {
    pub(super) member: Bytes,
    pub(super) score: f64,
    /// The distance from the center.
    pub(super) meters: f64,
}

/// Returns the members of the result in the order of the reply.
pub(super) fn find_matches(
    context: &mut CommandContext<'_>,
    set: &Collection,
    request: &SearchRequest<'_>,
) -> Result<Vec<GeoMatch>, CommandError> {
    let CommandContext { view, state, node, deadline, .. } = context;
    let charged_before = state.meter.bytes();
    let mut selection = Selection { options: &request.options, matches: Vec::new() };
    let mut candidates = Candidates::new(request.area);
    let mut examined = 0;

    while !selection.is_complete()
        && let Some(ranks) = candidates.next_ranks(|score| set.rank_of(view, score_key(score)))?
    {
        deadline.check()?;

        set.visit(view, ranks, Forward.is_reverse(), |view, element| {
            examined += 1;
            if examined % INLINE_GEO_MEMBERS_MAX == 0 {
                view.require_thread()?;
                deadline.check()?;
            }

            if let Some(found) = GeoMatch::of(element, &request.area) {
                state.meter.add(&node.reply_budget, found.memory_bytes())?;
                selection.matches.push(found);
            }
            if selection.has_surplus() {
                selection.sort_and_truncate();
                state.meter.release_to(charged_before + selection.memory_bytes());
            }
            Ok::<_, CommandError>(!selection.is_complete())
        })?;
    }

    selection.sort_and_truncate();
    Ok(selection.matches)
}

impl GeoMatch {
    /// Returns `None` if the member is outside the area.
    fn of(element: Element, area: &Area) -> Option<Self> {
        let score = element.score();
        let geohash = Geohash::from_score(score);
        if !geohash.is_valid() {
            return None;
        }

        let meters = area.distance_if_inside(geohash.position())?;
        Some(Self { member: detached(element.payload), score, meters })
    }

    /// This includes the spare capacity of the list of matches, or the buffer for sorting it.
    fn memory_bytes(&self) -> usize {
        2 * size_of::<Self>() + self.member.len()
    }
}

/// The matches that may still be part of the result.
struct Selection<'a> {
    options: &'a SearchOptions<'a>,
    matches: Vec<GeoMatch>,
}

impl Selection<'_> {
    fn is_complete(&self) -> bool {
        self.options.any && self.options.count == Some(self.matches.len())
    }

    /// Returns whether half of the matches can be dropped. Dropping them bounds the memory by the
    /// count, and still sorts each match only a few times.
    fn has_surplus(&self) -> bool {
        self.options.count.is_some_and(|count| self.matches.len() / 2 >= count)
    }

    /// Members at the same distance stay in the order in which they were found.
    fn sort_and_truncate(&mut self) {
        match self.options.order {
            Some(DistanceOrder::NearestFirst) => {
                self.matches.sort_by(|a, b| a.meters.total_cmp(&b.meters));
            }
            Some(DistanceOrder::FarthestFirst) => {
                self.matches.sort_by(|a, b| b.meters.total_cmp(&a.meters));
            }
            None => {}
        }

        if let Some(count) = self.options.count {
            self.matches.truncate(count);
        }
    }

    fn memory_bytes(&self) -> usize {
        self.matches.iter().map(GeoMatch::memory_bytes).sum()
    }
}
