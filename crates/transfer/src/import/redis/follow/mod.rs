//! `kvstore import --follow`: copies a Redis server, and then keeps copying the keys that change.
//!
//! Each *pass* takes the names that [tracking](super::tracking) has reported, and reads those keys again.
//! A write during a pass is reported for the next one, so the copy is complete after a pass that no write
//! has followed. Unlike a replay of commands, this is idempotent and works for commands that kvstore lacks.
//! A flush or a lost connection hides which keys have changed, so the next pass scans them all.
//!
//! The user asks for the last pass with a signal. It also covers the changes that tracking misses.

mod mirror;
pub(super) mod target;

use std::time::{Duration, Instant};

use anyhow::Context;
use redis::cmd;

use self::{mirror::Mirror, target::TargetServer};
use super::{
    fingerprint::KeyState,
    libraries::read_libraries,
    selection::KeySelection,
    server::RedisSource,
    tracking::ReportedChanges,
    visitor::RedisKey,
    writer::{RedisWriter, describe},
};
use crate::{
    import::{
        ImportTotals, batcher::Batcher, reader_queue::ImportStopped, record::PLACEHOLDER_BYTES,
    },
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
    source.report_missing_keys(batcher)?;
    let mut follower = Follower {
        mirror: Mirror::new(source, batcher, selection, target.value_bytes_max()?),
        target,
        needs_scan: true,
        swaps: None,
        shown_backlog: None,
    };

    let result = follower.run(retry_for);
    follower.mirror.discard();
    result
}

struct Follower<'a> {
    mirror: Mirror<'a>,
    target: &'a TargetServer,
    needs_scan: bool,
    /// The server's count of `SWAPDB` before the last scan, if it has run any and the user may read that.
    swaps: Option<String>,
    shown_backlog: Option<(usize, Instant)>,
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
                Err(error) if error.is::<ImportStopped>() => return Err(error),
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
        let changes = self.mirror.source.take_changes()?;
        let is_scan = self.must_scan(&changes);
        if !is_scan {
            self.show_backlog(changes.names.len())?;
        }

        self.copy(changes)?;
        self.mirror.batcher.wait_until_stored()?;
        if is_scan {
            self.announce_copy()?;
        }

        if !self.mirror.source.finish.is_cancelled() {
            std::thread::sleep(PASS_INTERVAL.saturating_sub(started.elapsed()));
        }
        Ok(())
    }

    const fn must_scan(&self, changes: &ReportedChanges) -> bool {
        self.needs_scan || changes.has_flush || changes.has_overflow
    }

    fn copy(&mut self, changes: ReportedChanges) -> anyhow::Result<()> {
        if changes.has_flush {
            self.note("a database of Redis was flushed, so all keys are copied again")?;
        } else if changes.has_overflow {
            self.note("too many keys have changed, so all keys are copied again")?;
        }
        if !self.must_scan(&changes) {
            return self.mirror.copy_changed(changes.names);
        }

        self.swaps = self.count_swaps()?;
        self.mirror.copy_everything()?;
        self.needs_scan = false;
        Ok(())
    }

    /// Returns the description of a change that has happened since this pass began, if there is one.
    fn run_last_pass(&mut self) -> anyhow::Result<Option<String>> {
        if !self.needs_scan && self.mirror.has_lost_witness(self.target)? {
            self.note("kvstore has lost keys that were copied, so all keys are copied again")?;
            self.needs_scan = true;
        }

        let changes = self.mirror.source.take_changes()?;
        self.copy(changes)?;
        self.mirror.copy_untracked()?;

        let witness = self.mirror.find_difference(Mirror::copy_witnesses)?;
        if let Some(witness) = &witness {
            // If tracking knows of this change, a writer is still running and nothing was swapped.
            let changes = self.mirror.source.take_changes()?;
            let is_reported = changes.has_flush || changes.names.contains(&witness.name);
            if let Some(change) = self.copy_reported(changes)? {
                return Ok(Some(change));
            }
            if is_reported {
                return Ok(Some(describe_change(witness)));
            }
        }

        let has_all_keys = match self.compare_counts()? {
            KeyCounts::StillChanging(change) => return Ok(Some(change)),
            KeyCounts::Equal => true,
            KeyCounts::InDoubt => self.mirror.copy_unknown()?,
        };

        if witness.is_some() || !has_all_keys || self.count_swaps()? != self.swaps {
            // Writers that are still running explain the difference, and a scan would not catch up.
            if let Some(change) = self.copy_late_changes()? {
                return Ok(Some(change));
            }
            self.note("Redis has changed without reporting it, so all keys are copied again")?;
            self.mirror.copy_everything()?;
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
        let changes = self.mirror.source.take_changes()?;
        self.copy_reported(changes)
    }

    fn copy_reported(&mut self, changes: ReportedChanges) -> anyhow::Result<Option<String>> {
        let changed = self.mirror.find_difference(|mirror| {
            if changes.has_flush || changes.has_overflow {
                return mirror.copy_everything();
            }
            mirror.copy_changed(changes.names)
        })?;
        Ok(changed.as_ref().map(describe_change))
    }

    fn count_swaps(&mut self) -> anyhow::Result<Option<String>> {
        let info = self.mirror.source.connection.run::<String>(cmd("INFO").arg("commandstats"))?;
        let info = info.unwrap_or_default();
        let statistics = info.lines().find_map(|line| line.strip_prefix("cmdstat_swapdb:"));
        Ok(statistics.and_then(|text| text.split(',').next()).map(str::to_owned))
    }

    /// Copies the function libraries, and replaces the totals of all passes with those of the result.
    fn finish(&mut self) -> anyhow::Result<()> {
        let skipped: Vec<String> = self.skipped_keys().cloned().collect();
        let stored = self.mirror.states().filter(|state| state.fingerprint().is_some()).count();
        let Mirror { source, batcher, selection, .. } = &mut self.mirror;

        // A replica may have lost its master in the meantime.
        source.refresh_info()?;
        if batcher.totals.skipped == 0 {
            source.report_missing_keys(batcher)?;
        }
        for reason in skipped {
            batcher.report_missing(1, reason)?;
        }

        let (entries, skipped) = (stored as u64, batcher.totals.skipped);
        batcher.totals =
            ImportTotals { lines: entries + skipped, entries, skipped, ..ImportTotals::default() };
        batcher.advance(PLACEHOLDER_BYTES);
        read_libraries(
            &mut source.connection,
            &source.info,
            &mut RedisWriter::new(batcher, selection),
        )
    }

    #[expect(clippy::disallowed_methods, reason = "nothing announces that Redis has returned")]
    fn reconnect(&mut self, cause: &anyhow::Error, retry_for: Duration) -> anyhow::Result<()> {
        self.note(&format!("{cause:#}; connecting again, and then copying all keys"))?;
        self.needs_scan = true;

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
