//! Compares a watcher's transcript with the journal, and the transcripts of two watchers with each
//! other. The checks assume that revisions increase for each key, but not across keys.

use std::collections::{HashMap, HashSet};
use std::mem::discriminant;

use super::deletes::check_deletes;
use super::expected::{ExpectedWrite, ExpectedWrites, Presence, UniqueChange, expected_writes};
use super::findings::{FindingKind, Findings};
use super::transcript::{ChangeKind, ReceivedChange, Transcript};
use crate::journal::{JournalKeyChange, JournalOperation};

/// Checks a transcript that started on an empty store and has reached the end of the feed.
pub(super) fn check_transcript(transcript: &Transcript, ops: &[JournalOperation]) -> Findings {
    let mut findings = Findings::default();
    let writes = expected_writes(ops, transcript);
    let changes = identify(transcript, &writes, &mut findings);
    check_puts(transcript, &changes, &writes, &mut findings);
    let late = check_real_time_order(&changes, &mut findings);
    check_deletes(&changes, &writes, &mut findings);
    check_key_histories(transcript, &changes, &late, &mut findings);
    findings
}

/// Describes the first difference between two transcripts. If one of them has a gap, only the
/// changes that both contain are compared.
pub(super) fn first_difference(first: &Transcript, second: &Transcript) -> Option<String> {
    fn shared<'a>(own: &'a Transcript, other: &Transcript) -> Vec<&'a ReceivedChange> {
        let in_other: HashSet<_> = other.changes.iter().collect();
        let is_shared = |change: &_| other.gaps.is_empty() || in_other.contains(change);
        own.changes.iter().filter(is_shared).collect()
    }
    let (first, second) = (shared(first, second), shared(second, first));
    let position =
        (0..first.len().max(second.len())).find(|at| first.get(*at) != second.get(*at))?;
    Some(format!(
        "the watchers received different sequences: change {position} is {:?} for one and {:?} \
         for the other",
        first.get(position),
        second.get(position)
    ))
}

/// Finds the write that made each put. Repeated changes are reported and left out.
fn identify<'a>(
    transcript: &'a Transcript,
    writes: &'a ExpectedWrites<'a>,
    findings: &mut Findings,
) -> Vec<UniqueChange<'a>> {
    let (mut seen, mut seen_authors, mut changes) = (HashSet::new(), HashSet::new(), Vec::new());
    for (position, change) in transcript.changes.iter().enumerate() {
        let key = change.key.as_str();
        let author = author_of(change, writes);
        let is_new = seen.insert((key, change.revision, discriminant(&change.kind)))
            && author.is_none_or(|(write, item)| seen_authors.insert((write.op.id, item)));
        if !is_new {
            findings.add(FindingKind::Repeated, key, &format!("{change:?} arrived again"));
            continue;
        }
        if author.is_none() && matches!(change.kind, ChangeKind::Put { .. }) {
            let detail = format!("no applied request wrote {change:?}");
            findings.add(FindingKind::Unexpected, key, &detail);
        }
        changes.push(UniqueChange { position, change, author });
    }
    changes
}

fn author_of<'a>(
    change: &ReceivedChange,
    writes: &'a ExpectedWrites<'a>,
) -> Option<(&'a ExpectedWrite<'a>, usize)> {
    let ChangeKind::Put { author: Some((id, item)), length, has_ttl, .. } = change.kind else {
        return None;
    };
    let write = writes.get(&id)?;
    let sent = write.op.writes.get(item)?;
    let JournalKeyChange::Put { length: sent_length, ttl } = sent.change else { return None };
    let matches = write.presence != Presence::Forbidden
        && write.revision.is_none_or(|revision| revision == change.revision)
        && sent.key == change.key.as_str()
        // A value is longer than requested if its header does not fit.
        && length >= sent_length
        && has_ttl == ttl.is_some();
    matches.then_some((write, item))
}

/// Checks that every acknowledged put arrived, and that each batch arrived whole.
fn check_puts(
    transcript: &Transcript,
    changes: &[UniqueChange<'_>],
    writes: &ExpectedWrites<'_>,
    findings: &mut Findings,
) {
    let mut received: HashMap<u64, Vec<(usize, usize, &UniqueChange<'_>)>> = HashMap::new();
    // Ignore expirations here. If a batch replaces an expired entry, the expiration may appear
    // between the changes of the batch.
    let written = changes.iter().filter(|unique| unique.change.kind != ChangeKind::Expire);
    for (index, unique) in written.enumerate() {
        if let Some((write, item)) = unique.author {
            received.entry(write.op.id).or_default().push((index, item, unique));
        }
    }
    for (id, write) in writes {
        let puts = received.remove(id).unwrap_or_default();
        if write.presence != Presence::Required && puts.is_empty() {
            continue;
        }
        for (item, sent) in write.op.writes.iter().enumerate() {
            let is_received = puts.iter().any(|(_, received, _)| *received == item);
            if sent.change != JournalKeyChange::Delete && !is_received {
                let detail =
                    format!("item {item} of operation {id}, revision {:?}", write.revision);
                findings.add(FindingKind::Missed, &sent.key, &detail);
            }
        }
        let (Some((start, _, first)), Some((end, _, last))) = (puts.first(), puts.last()) else {
            continue;
        };
        let is_whole = end - start + 1 == puts.len()
            && transcript.page_of(first.position) == transcript.page_of(last.position)
            && puts.iter().all(|(_, _, put)| put.change.revision == first.change.revision);
        if !is_whole {
            let detail = format!("operation {id} did not arrive as one revision in one page");
            findings.add(FindingKind::Split, first.change.key.as_str(), &detail);
        }
    }
}

/// Checks that put A precedes put B in the feed if A was acknowledged before B began. Returns the
/// positions of the puts that arrived too late.
fn check_real_time_order(changes: &[UniqueChange<'_>], findings: &mut Findings) -> HashSet<usize> {
    let mut late = HashSet::new();
    // The invocation time and the ID of the request that began last.
    let mut latest = (0, 0);
    for unique in changes {
        let Some((write, _)) = unique.author else { continue };
        if write.completed < latest.0 {
            let detail = format!(
                "operation {} arrived after operation {}, which began after its acknowledgment",
                write.op.id, latest.1
            );
            findings.add(FindingKind::Reordered, unique.change.key.as_str(), &detail);
            late.insert(unique.position);
        }
        latest = latest.max((write.op.invoked, write.op.id));
    }
    late
}

/// Checks that each change is possible after the previous change of the same key. The changes at
/// the positions in `late` have already been reported.
///
/// This also finds missed changes that the journal cannot confirm, namely expirations and writes
/// without a response. If the feed omits one, the next put of that key has an unexpected version.
fn check_key_histories(
    transcript: &Transcript,
    changes: &[UniqueChange<'_>],
    late: &HashSet<usize>,
    findings: &mut Findings,
) {
    let mut latest: HashMap<&str, &UniqueChange<'_>> = HashMap::new();
    let mut breaks = Vec::new();
    let gaps_before = |position| transcript.gaps.partition_point(|gap| gap.position <= position);
    for unique in changes {
        let (change, key) = (unique.change, unique.change.key.as_str());
        let previous = latest.get(key).copied();
        let previous_change = previous.map(|previous| previous.change);
        let detail = || format!("{change:?} arrived after {previous_change:?}");
        // An expiration has the same revision as the put that wrote the entry, and sorts after it.
        let rank = |change: &ReceivedChange| (change.revision, change.kind == ChangeKind::Expire);
        if previous_change.is_some_and(|previous| rank(change) <= rank(previous)) {
            if !late.contains(&unique.position) {
                findings.add(FindingKind::Reordered, key, &detail());
            }
            continue;
        }
        let follows_gap = gaps_before(unique.position)
            > previous.map_or(0, |previous| gaps_before(previous.position));
        if !follows_gap && !can_follow(previous_change, change) {
            breaks.push((key, detail()));
        }
        latest.insert(key, unique);
    }
    // Skip the keys that already have a finding. A missed or reordered change also breaks the
    // history of its key, so it would otherwise be counted twice.
    breaks.retain(|(key, _)| !findings.has_key(key));
    for (key, detail) in breaks {
        findings.add(FindingKind::Missed, key, &detail);
    }
}

/// Returns whether `change` is possible directly after `previous`, the last change of its key.
fn can_follow(previous: Option<&ReceivedChange>, change: &ReceivedChange) -> bool {
    let entry = previous.and_then(|previous| match previous.kind {
        ChangeKind::Put { version, has_ttl, .. } => Some((version, has_ttl, previous.revision)),
        ChangeKind::Delete | ChangeKind::Expire => None,
    });
    match change.kind {
        ChangeKind::Put { version, .. } => version == entry.map_or(0, |(version, ..)| version) + 1,
        ChangeKind::Delete => entry.is_some(),
        // An expiration may be the first change of a key, because a store that looks empty may
        // still contain expired entries from an earlier run.
        ChangeKind::Expire => {
            previous.is_none()
                || entry
                    .is_some_and(|(_, has_ttl, revision)| has_ttl && revision == change.revision)
        }
    }
}
