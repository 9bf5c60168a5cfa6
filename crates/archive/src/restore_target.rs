//! Finds the record that a restore ends with. This downloads the log objects whose positions the
//! selection (`selection/mod.rs`) depends on, and explains a failed selection to the user.

use kvstore_storage::Position;
use kvstore_types::{Revision, Timestamp};

use crate::{
    archive::ArchiveHandle,
    error::ArchiveError,
    history::ArchivedHistory,
    limits::DAY,
    object::ArchiveObject,
    point_in_time::PointInTime,
    restorable_range::{format_time, restorable_ranges},
    selection::{LogObjectPositions, RestoreEndRecord, RestoreRequest, SelectionError, select},
    time::minus,
};

/// Returns the record that `request` refers to. `now` is the current time on this machine.
pub(crate) async fn find_target<'a>(
    archive: &ArchiveHandle,
    histories: &'a [ArchivedHistory<'a>],
    request: RestoreRequest,
    now: Timestamp,
) -> Result<RestoreEndRecord<'a>, ArchiveError> {
    let search = TargetSearch {
        archive,
        histories,
        request,
        unix_time: request.at.and_then(|at| at.as_unix_time(now)),
    };
    search.validate(now)?;

    let mut positions = LogObjectPositions::new();
    let target = search.select(request, &mut positions).await?;
    if request.replays_from.is_some()
        && let Some(PointInTime::Revision(last)) = request.at
    {
        // Select again, with the last revision of the record that contains the wanted one.
        let end = record_end_from(target.history, &positions, last).unwrap_or(last);
        let wanted = RestoreRequest { at: Some(PointInTime::Revision(end)), ..request };
        return search.select(wanted, &mut positions).await;
    }

    Ok(target)
}

struct TargetSearch<'a, 'h> {
    archive: &'a ArchiveHandle,
    histories: &'h [ArchivedHistory<'h>],
    /// The request as the user made it.
    request: RestoreRequest,
    /// The requested revision interpreted as a Unix time, if that is plausible.
    unix_time: Option<Timestamp>,
}

impl<'h> TargetSearch<'_, 'h> {
    /// Rejects an empty archive, and a request that conflicts with this machine's clock.
    fn validate(&self, now: Timestamp) -> Result<(), ArchiveError> {
        if self.histories.is_empty() {
            return Err(ArchiveError::Empty(self.archive.location().to_owned()));
        }

        // Reject a time in the future. The clock of the server that wrote the archive may have been
        // ahead of this machine's clock, so a time only counts as future if it is later than both
        // `now` and the last activity of every history.
        if let Some(PointInTime::Time(time)) = self.request.at
            && self.histories.iter().all(|history| time > history.last_activity.max(now))
        {
            let time = format_time(time);
            let now = format_time(now);
            return Err(ArchiveError::Rejected(format!(
                "{time} is in the future (the current time is {now}). Choose an earlier time, or \
                 omit --at from `kvstore restore` to get the latest state"
            )));
        }

        // Histories are ordered by upload time. In a local directory, upload times come from the
        // clock of the server that wrote the archive. If the newest upload is more than a day in
        // the future, that clock may have been wrong, so the user must choose a history.
        if self.request.history.is_none()
            && let [newest, other, ..] = self.histories
            && minus(newest.written, DAY) > now
        {
            let failure = SelectionError::AmbiguousNewestHistory(newest.id(), other.id());
            return Err(self.error(&failure));
        }

        Ok(())
    }

    /// Selects the record for `wanted`, and adds the log objects that this requires to `positions`.
    async fn select(
        &self,
        wanted: RestoreRequest,
        positions: &mut LogObjectPositions,
    ) -> Result<RestoreEndRecord<'h>, ArchiveError> {
        let target = loop {
            match select(self.histories, wanted, positions) {
                Ok(target) => break target,
                Err(SelectionError::Unread(object)) => {
                    let read = read_positions(self.archive, object).await?;
                    positions.insert(object.to_string(), read);
                }
                Err(failure) => return Err(self.error(&failure)),
            }
        };

        if self.is_mistaken_revision(&target, positions) {
            return Err(self.error(&SelectionError::SkippedRevision));
        }
        Ok(target)
    }

    /// Returns whether the store has skipped the requested revision, and the user can hardly mean
    /// `target` either, because the number looks like a Unix time or precedes the first write.
    fn is_mistaken_revision(
        &self,
        target: &RestoreEndRecord<'_>,
        positions: &LogObjectPositions,
    ) -> bool {
        let Some(at @ PointInTime::Revision(revision)) = self.request.at else { return false };

        // Revisions are derived from the time, so those of the record after a jump also look like
        // Unix times.
        let next_end = record_end_from(target.history, positions, revision);
        if next_end.is_some_and(|end| at.is_shortly_before(end)) {
            return false;
        }

        let precedes_first_write = target.position.revision == Revision(0);
        precedes_first_write || (self.unix_time.is_some() && at.is_far_after(target.position))
    }

    /// Converts a selection failure to an error that lists the restorable ranges.
    fn error(&self, failure: &SelectionError<'_>) -> ArchiveError {
        let description = describe(failure, self.archive.location(), self.request.at);
        let advice = self
            .unix_time
            .map(|time| format!(". If that number is a Unix time, use --at {}", format_time(time)))
            .unwrap_or_default();

        let ranges = self.histories.iter().flat_map(restorable_ranges);
        let ranges: Vec<_> = ranges.map(|range| range.to_string()).collect();
        let restorable = if ranges.is_empty() { "nothing".into() } else { ranges.join("; ") };

        let text = format!("{description}{advice}. Restorable: {restorable}");
        match failure {
            SelectionError::Lost(..) | SelectionError::NoSnapshot => ArchiveError::Incomplete(text),
            SelectionError::InGap if self.request.at.is_none() => ArchiveError::Incomplete(text),
            _ => ArchiveError::Rejected(text),
        }
    }
}

/// Returns one position for each record of a log object. The selection pairs them with the record
/// numbers by index, so none may be left out.
async fn read_positions(
    archive: &ArchiveHandle,
    object: &ArchiveObject,
) -> Result<Vec<Position>, ArchiveError> {
    let records = archive.read_log(object).await?;
    let positions: Option<Vec<_>> = records.iter().map(|record| record.position).collect();
    positions.ok_or_else(|| ArchiveError::corrupt(object, &"one of its records has no position"))
}

/// Returns the first revision at or after `revision` with which a record is known to end.
fn record_end_from(
    history: &ArchivedHistory<'_>,
    positions: &LogObjectPositions,
    revision: Revision,
) -> Option<Revision> {
    let ends = history.objects().flat_map(|object| {
        let downloaded = positions.get(&object.to_string()).into_iter().flatten().copied();
        downloaded.chain([object.lowest(), object.position])
    });
    ends.map(|end| end.revision).filter(|end| *end >= revision).min()
}

fn describe(failure: &SelectionError<'_>, location: &str, at: Option<PointInTime>) -> String {
    let at = at.map_or("the latest state".into(), |at| at.to_string());
    let choose = "choose one with --history";

    match failure {
        SelectionError::Unread(object) => format!("{object} was not read"),
        SelectionError::UnknownHistory => format!(
            "{location} has no such history; a history gets a new ID each time its server starts"
        ),
        SelectionError::AmbiguousNewestHistory(one, other) => {
            format!(
                "{location} has the histories {one} and {other}, and it is unclear which is \
                 newer; {choose}"
            )
        }
        SelectionError::AmbiguousPointInTime(newer, older) => {
            format!(
                "{at} is ambiguous, because history {newer} is newer but history {older} has \
                 different writes up to that point; {choose}"
            )
        }
        SelectionError::BeforeFirstSnapshot => {
            format!("{at} is before the first snapshot in {location}")
        }
        SelectionError::AfterLastRevision => {
            format!(
                "{at} is after the last revision in {location}. If it was written just now, wait \
                 for the next upload (--archive-every) and try again"
            )
        }
        SelectionError::SkippedRevision => {
            format!("{at} was skipped by the store in {location}, so no write has that revision")
        }
        SelectionError::InGap => {
            format!(
                "{location} has a gap before {at}, because the server purged its log before it \
                 was archived; choose another point in time with --at"
            )
        }
        SelectionError::Lost(first, last) => {
            format!(
                "records {first} to {last} are missing from the log in {location} before {at}; \
                 choose another point in time with --at"
            )
        }
        SelectionError::NoSnapshot => format!(
            "there is no snapshot in {location} to restore the newest log from, because it was \
             never completed or was deleted"
        ),
    }
}
