//! Tests the feed checks with transcripts that contain deliberate anomalies.

use kvstore_types::Key;

use super::check::{check_transcript, first_difference};
use super::findings::FindingKind::{self, Missed, Reordered, Repeated, Split, Unexpected};
use super::transcript::{ChangeKind, ReceivedChange, Transcript};
use crate::journal::{Journal, JournalKeyChange, KeyWrite, RequestHandle};

const PUT: JournalKeyChange = JournalKeyChange::Put { length: 20, ttl: None };

/// Builds a journal together with the correct feed for it.
#[derive(Default)]
struct FeedFixture {
    journal: Journal,
    transcript: Transcript,
}

impl FeedFixture {
    /// Begins a request and adds its changes to the feed.
    fn begin(&mut self, keys: &[&str], change: JournalKeyChange, revision: u64) -> RequestHandle {
        let writes = keys.iter().map(|key| KeyWrite { key: (*key).into(), change }).collect();
        let handle = self.journal.begin(None, writes, None, None);
        for (item, key) in keys.iter().enumerate() {
            let last = self.transcript.changes.iter().rfind(|last| last.key.as_str() == *key);
            let version = match last.map(|last| last.kind) {
                Some(ChangeKind::Put { version, .. }) => version + 1,
                _ => 1,
            };
            let kind = match change {
                JournalKeyChange::Put { length, ttl } => {
                    let author = Some((handle.id, item));
                    ChangeKind::Put { author, length, version, has_ttl: ttl.is_some() }
                }
                JournalKeyChange::Delete => ChangeKind::Delete,
            };
            self.receive(key, revision, kind);
        }
        handle
    }

    fn receive(&mut self, key: &str, revision: u64, kind: ChangeKind) {
        self.transcript.changes.push(ReceivedChange {
            key: Key::new(key).unwrap(),
            revision,
            kind,
        });
    }

    fn put(&mut self, keys: &[&str], revision: u64) {
        let handle = self.begin(keys, PUT, revision);
        self.journal.applied(handle, Some(revision));
    }

    fn delete(&mut self, key: &str, revision: u64) {
        let handle = self.begin(&[key], JournalKeyChange::Delete, revision);
        self.journal.applied(handle, None);
    }

    /// Returns the findings after `damage` has changed the feed.
    fn check(mut self, damage: impl FnOnce(&mut Vec<ReceivedChange>)) -> Vec<FindingKind> {
        damage(&mut self.transcript.changes);
        let findings = check_transcript(&self.transcript, &self.journal.take());
        findings.list.into_iter().map(|(kind, _)| kind).collect()
    }
}

/// Returns a run of sequential requests whose revisions increase per key, but not across keys.
fn sequential() -> FeedFixture {
    let mut run = FeedFixture::default();
    run.put(&["a"], 10);
    run.put(&["b"], 5);
    run.put(&["a", "c"], 11);
    run.delete("b", 6);
    run.put(&["d"], 1);
    run
}

fn remove(position: usize) -> impl FnOnce(&mut Vec<ReceivedChange>) {
    move |changes| drop(changes.remove(position))
}

#[test]
fn correct_feed_passes_although_revisions_decrease_across_keys() {
    assert_eq!(sequential().check(|_| {}), []);
}

#[test]
fn missed_change_is_counted_once() {
    for position in 0..6 {
        assert_eq!(sequential().check(remove(position)), [Missed], "change {position}");
    }
}

#[test]
fn repeated_change_is_counted_once() {
    for position in 0..6 {
        let findings = sequential().check(|changes| changes.push(changes[position].clone()));
        assert_eq!(findings, [Repeated], "change {position}");
    }
}

#[test]
fn write_out_of_real_time_order_is_reported_as_reordered() {
    assert_eq!(sequential().check(|changes| changes.swap(0, 1)), [Reordered], "two puts");
    assert_eq!(sequential().check(|changes| changes.swap(4, 5)), [Reordered], "a late delete");
    let findings = sequential().check(|changes| changes[2..5].rotate_right(1));
    assert_eq!(findings, [Reordered], "an early delete");
}

#[test]
fn concurrent_writes_may_swap_only_if_their_keys_differ() {
    for (second_key, expected) in [("b", &[][..]), ("a", &[Reordered])] {
        let mut run = FeedFixture::default();
        let (first, second) = (run.begin(&["a"], PUT, 1), run.begin(&[second_key], PUT, 2));
        run.journal.applied(first, Some(1));
        run.journal.applied(second, Some(2));
        assert_eq!(run.check(|changes| changes.swap(0, 1)), expected);
    }
}

#[test]
fn batch_must_be_adjacent_in_one_page() {
    let mut run = sequential();
    run.transcript.page_starts = vec![0, 2, 4];
    assert_eq!(run.check(|_| {}), []);
    let mut run = sequential();
    run.transcript.page_starts = vec![0, 3];
    assert_eq!(run.check(|_| {}), [Split]);
    let mut run = FeedFixture::default();
    run.begin(&["a", "b"], PUT, 1);
    run.begin(&["c"], PUT, 2);
    assert_eq!(run.check(|changes| changes.swap(1, 2)), [Split]);
}

#[test]
fn write_without_a_response_may_be_absent_only_as_a_whole() {
    let unanswered = || {
        let mut run = FeedFixture::default();
        run.begin(&["a", "b"], PUT, 1);
        run.begin(&["b"], JournalKeyChange::Delete, 2);
        run
    };
    assert_eq!(unanswered().check(|_| {}), []);
    assert_eq!(unanswered().check(Vec::clear), []);
    assert_eq!(unanswered().check(remove(0)), [Missed]);
}

#[test]
fn replayed_retry_makes_a_write_required() {
    let mut run = FeedFixture::default();
    let first = run.begin(&["a"], PUT, 1);
    let writes = run.journal.op(first).unwrap().writes;
    run.journal.not_applied(run.journal.begin(Some(first.id), writes, None, None));
    assert_eq!(run.check(Vec::clear), [Missed]);
}

#[test]
fn rejected_write_is_unexpected() {
    for change in [PUT, JournalKeyChange::Delete] {
        let mut run = sequential();
        let rejected = run.begin(&["a"], change, 12);
        run.journal.not_applied(rejected);
        assert_eq!(run.check(|_| {}), [Unexpected]);
    }
}

#[test]
fn missed_expiration_is_found_by_the_next_version() {
    let expiring = || {
        let mut run = FeedFixture::default();
        let ttl = Some(crate::workload::SHORT_TTL);
        run.begin(&["a"], JournalKeyChange::Put { length: 20, ttl }, 1);
        run.receive("a", 1, ChangeKind::Expire);
        run.put(&["a"], 2);
        run
    };
    assert_eq!(expiring().check(|_| {}), []);
    assert_eq!(expiring().check(remove(1)), [Missed]);
    assert_eq!(expiring().check(|changes| changes.swap(1, 2)), [Reordered]);
}

#[test]
fn gap_excuses_only_the_writes_that_may_be_in_it() {
    let with_gap = |missing: Option<&str>| {
        let mut run = FeedFixture::default();
        run.put(&["before"], 1);
        run.put(&["a"], 2);
        run.put(&["a"], 3);
        run.transcript.changes.pop();
        run.transcript.changes.retain(|change| Some(change.key.as_str()) != missing);
        run.transcript.add_gap();
        // The next put must begin after the gap, even if the clock returns the same time twice.
        while std::time::Instant::now() <= run.transcript.gaps[0].ended_at {}
        run.put(&["after"], 4);
        run.check(|changes| changes.retain(|change| Some(change.key.as_str()) != missing))
    };
    assert_eq!(with_gap(None), []);
    assert_eq!(with_gap(Some("before")), [Missed]);
    assert_eq!(with_gap(Some("after")), [Missed]);
}

#[test]
fn watchers_must_agree_except_in_gaps() {
    let complete = sequential().transcript;
    assert_eq!(first_difference(&complete, &complete), None);
    let mut other = complete.clone();
    other.changes.pop();
    assert!(first_difference(&complete, &other).is_some());
    other.add_gap();
    assert_eq!(first_difference(&complete, &other), None);
    other.changes.swap(0, 1);
    assert!(first_difference(&complete, &other).is_some());
}
