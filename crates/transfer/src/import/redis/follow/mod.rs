//! `kvstore import --follow`: copies a Redis server, and then keeps copying the keys that change.
//!
//! Each *pass* takes the names that [tracking](super::tracking) has reported, and reads those keys again.
//! A write during a pass is reported for the next one, so the copy is complete after a pass that no write
//! has followed. Unlike a replay of commands, this is idempotent and works for commands that kvstore lacks.
//! A flush, a swap or the loss of tracking hides which keys have changed, so the next pass scans them all.
//! Each pass ends with the [proof] that kvstore has its writes.
//!
//! The user asks for the last pass with a signal. It also covers the changes that tracking misses.

mod mirror;
mod proof;

use std::time::{Duration, Instant};

use anyhow::Context;

use self::mirror::Mirror;
use super::{
    connection::SourceUnavailable,
    destination::{KeyScope, TargetServer},
    fingerprint::KeyState,
    libraries::{LIBRARIES_CHANGED, SourceLibraries},
    missing_keys::{report_evictions, report_missing_keys, report_replica_link},
    selection::KeySelection,
    server::RedisSource,
    server_history::SWAPPED,
    visitor::RedisKey,
    writer::{RedisWriter, describe},
};
use crate::{
    import::{ImportTotals, batcher::Batcher, record::PLACEHOLDER_BYTES},
    limits::{IMPORT_LOSSES_SHOWN_MAX, REDIS_COUNT_ATTEMPTS_MAX, REDIS_FAILED_PASSES_MAX},
};

/// Passes start at most this often, so that one copy covers many writes of a busy key.
const PASS_INTERVAL: Duration = Duration::from_millis(100);
const BACKLOG_INTERVAL: Duration = Duration::from_secs(2);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

/// Follows the source until its `finish` token is canceled. Returns the description of a change that
/// happened after that, if there is one. An unreachable source may take `retry_for` to return.
pub(super) fn follow(
    source: &mut RedisSource,
    target: &TargetServer,
    selection: &KeySelection,
    batcher: &mut Batcher,
    retry_for: Duration,
) -> anyhow::Result<Option<String>> {
    report_missing_keys(source, batcher)?;
    let libraries = SourceLibraries::read(source)?;
    libraries.check_readable(&mut RedisWriter::new(batcher, selection))?;

    let scope = KeyScope::of_server(source, selection)?;
    let mut follower = Follower {
        mirror: Mirror::start(source, batcher, selection, target, &scope)?,
        libraries,
        needs_scan: true,
        shown_backlog: None,
        has_shown_evictions: false,
    };

    let result = follower.run(retry_for);
    follower.mirror.discard();
    result
}

struct Follower<'a> {
    mirror: Mirror<'a>,
    libraries: SourceLibraries,
    needs_scan: bool,
    shown_backlog: Option<(usize, Instant)>,
    has_shown_evictions: bool,
}

impl Follower<'_> {
    fn run(&mut self, retry_for: Duration) -> anyhow::Result<Option<String>> {
        let mut failures = 0;
        loop {
            let is_last = self.mirror.source.finish.is_cancelled();
            let result =
                if is_last { self.run_last_pass() } else { self.run_pass().map(|()| None) };

            match result {
                Ok(change) if is_last => return self.finish().map(|()| change),
                Ok(_) => failures = 0,
                Err(error) if !error.is::<SourceUnavailable>() => return Err(error),
                Err(error) if failures == REDIS_FAILED_PASSES_MAX => return Err(error),
                Err(error) => {
                    failures += 1;
                    self.reconnect(&error, retry_for)?;
                }
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "changes collect between two passes")]
    fn run_pass(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        self.collect_changes()?;
        let is_scan = self.needs_scan;
        if !is_scan {
            self.show_backlog(self.mirror.backlog_length())?;
        }

        self.copy_changes()?;
        self.mirror.settle()?;
        if is_scan {
            self.announce_copy()?;
        }

        if !self.mirror.source.finish.is_cancelled() {
            std::thread::sleep(PASS_INTERVAL.saturating_sub(started.elapsed()));
        }
        Ok(())
    }

    /// Adds the reported names to the backlog, or decides on a scan.
    fn collect_changes(&mut self) -> anyhow::Result<()> {
        if self.mirror.source.review_history()? {
            self.require_scan(SWAPPED)?;
        }

        let changes = self.mirror.source.take_changes()?;
        if changes.has_flush {
            self.require_scan("a database of Redis was flushed")?;
        } else if changes.has_overflow {
            self.require_scan("too many keys have changed")?;
        }
        self.mirror.add_to_backlog(changes.names);

        if self.mirror.source.evicted_keys() > 0 && !self.has_shown_evictions {
            self.has_shown_evictions = true;
            self.note("Redis is evicting keys, so the import needs --accept-loss evicted-keys")?;
        }
        Ok(())
    }

    fn require_scan(&mut self, cause: &str) -> anyhow::Result<()> {
        self.needs_scan = true;
        self.note(&format!("{cause}, so all keys are copied again"))
    }

    fn copy_changes(&mut self) -> anyhow::Result<()> {
        if !self.needs_scan {
            return self.mirror.copy_backlog();
        }
        self.mirror.copy_everything()?;
        self.needs_scan = false;
        Ok(())
    }

    /// Returns the description of a change that has happened since this pass began, if there is one.
    fn run_last_pass(&mut self) -> anyhow::Result<Option<String>> {
        self.collect_changes()?;
        self.libraries = SourceLibraries::read(self.mirror.source)?;
        self.mirror.end_rests();
        self.copy_changes()?;
        self.mirror.copy_untracked()?;

        let mut change = self.copy_unreported_keys()?;
        let repaired = self.mirror.find_difference(Mirror::settle_all_keys)?;
        change = change.or(repaired.as_ref().map(describe_change));
        if change.is_none() {
            change = self.find_late_change()?;
        }

        self.mirror.settle()?;
        self.mirror.source.check_slots()?;
        Ok(change)
    }

    /// Copies the keys that were created without a report. Returns a change that has made that pointless.
    fn copy_unreported_keys(&mut self) -> anyhow::Result<Option<String>> {
        let has_all_keys = match self.compare_counts()? {
            KeyCounts::StillChanging(change) => return Ok(Some(change)),
            KeyCounts::Equal => true,
            KeyCounts::InDoubt => self.mirror.copy_unknown()?,
        };
        if has_all_keys {
            return Ok(None);
        }

        // Writers that are still running explain the difference, and a scan would not catch up.
        if let Some(change) = self.copy_late_changes()? {
            return Ok(Some(change));
        }
        self.require_scan("Redis has changed without reporting it")?;
        self.copy_changes().map(|()| None)
    }

    /// Checks that the source has stopped changing, also in the ways that tracking misses.
    fn find_late_change(&mut self) -> anyhow::Result<Option<String>> {
        if let Some(stream) = self.mirror.find_changed_stream()? {
            return Ok(Some(describe_change(&stream)));
        }
        if !self.mirror.selection.is_set()
            && SourceLibraries::read(self.mirror.source)? != self.libraries
        {
            return Ok(Some(LIBRARIES_CHANGED.to_owned()));
        }
        self.copy_late_changes()
    }

    /// Compares the number of keys in each database with the number that is known.
    fn compare_counts(&mut self) -> anyhow::Result<KeyCounts> {
        // The counts are only comparable if no key has expired in between.
        for _ in 0..REDIS_COUNT_ATTEMPTS_MAX {
            let before = self.mirror.source.database_sizes()?;
            if let Some(change) = self.copy_late_changes()? {
                return Ok(KeyCounts::StillChanging(change));
            }
            if self.mirror.source.database_sizes()? != before {
                continue;
            }

            let is_known =
                |(database, size): &(u64, _)| *size == Some(self.mirror.key_count(*database));
            if before.iter().all(is_known) {
                return Ok(KeyCounts::Equal);
            }
            break;
        }
        Ok(KeyCounts::InDoubt)
    }

    /// Copies the keys that were reported during the last pass, and describes one that has not only expired.
    fn copy_late_changes(&mut self) -> anyhow::Result<Option<String>> {
        self.collect_changes()?;
        self.mirror.end_rests();

        let copy = if self.needs_scan { Mirror::copy_everything } else { Mirror::copy_backlog };
        let changed = self.mirror.find_difference(copy)?;
        self.needs_scan = false;
        Ok(changed.as_ref().map(describe_change))
    }

    /// Copies the function libraries, and replaces the totals of all passes with those of the result.
    fn finish(&mut self) -> anyhow::Result<()> {
        let skipped: Vec<String> = self.skipped_keys().cloned().collect();
        let stored = self.mirror.states().filter(|state| state.fingerprint().is_some()).count();
        let cached = self.mirror.cached_copies();
        let Mirror { source, batcher, selection, .. } = &mut self.mirror;

        // A replica may have lost its master in the meantime.
        report_replica_link(&source.info, batcher)?;
        for reason in skipped {
            batcher.report_missing(1, reason)?;
        }

        let entries = stored as u64;
        let skipped = batcher.totals.skipped;
        batcher.totals = ImportTotals {
            lines: entries + skipped,
            entries,
            skipped,
            cached,
            ..ImportTotals::default()
        };
        batcher.advance(PLACEHOLDER_BYTES);
        self.libraries.copy(&mut RedisWriter::new(batcher, selection))?;
        batcher.wait_until_stored()?;
        report_evictions(source.evicted_keys(), batcher)
    }

    #[expect(clippy::disallowed_methods, reason = "nothing announces that Redis has returned")]
    fn reconnect(&mut self, cause: &anyhow::Error, retry_for: Duration) -> anyhow::Result<()> {
        self.note(&format!("{cause:#}; connecting again"))?;
        if !self.mirror.source.is_tracked() {
            self.require_scan("changes may have been missed")?;
        }

        let started = Instant::now();
        loop {
            std::thread::sleep(RECONNECT_INTERVAL);
            let result = self.mirror.source.reconnect();
            if result.is_ok() || started.elapsed() >= retry_for {
                return result.context("Redis did not return within the time of --retry-for");
            }
        }
    }

    fn skipped_keys(&self) -> impl Iterator<Item = &String> {
        self.mirror.states().filter_map(|state| match state {
            KeyState::Skipped(reason) => Some(reason),
            KeyState::Stored(_) | KeyState::Expired => None,
        })
    }

    fn announce_copy(&mut self) -> anyhow::Result<()> {
        for reason in self.skipped_keys().take(IMPORT_LOSSES_SHOWN_MAX) {
            self.note(&format!("so far, {reason}"))?;
        }
        self.shown_backlog = None;
        self.note(
            "the scan is complete, and the import follows the changes; once the backlog is small, \
             stop the programs that write to Redis, and then press Ctrl-C",
        )
    }

    fn show_backlog(&mut self, keys: usize) -> anyhow::Result<()> {
        let is_due = self
            .shown_backlog
            .is_none_or(|(shown, at)| shown != keys && at.elapsed() >= BACKLOG_INTERVAL);
        if !is_due {
            return Ok(());
        }

        self.shown_backlog = Some((keys, Instant::now()));
        self.note(&format!("backlog: {keys} changed {}", if keys == 1 { "key" } else { "keys" }))
    }

    fn note(&self, text: &str) -> anyhow::Result<()> {
        self.mirror.batcher.note(text.to_owned())
    }
}

enum KeyCounts {
    Equal,
    /// The counts differ or cannot be compared, as with `--match`.
    InDoubt,
    /// A writer is still running, and has made this change.
    StillChanging(String),
}

fn describe_change(key: &RedisKey) -> String {
    describe(key.database, &key.name, "changed")
}
