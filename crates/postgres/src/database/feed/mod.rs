//! The change feed (C30).
//!
//! # The log
//!
//! Triggers on `kv` append every change to the table `kv_changes`, together with the ID of its
//! transaction. A commit group writes only the final state of each key, so the triggers miss its
//! intermediate changes. The group inserts those changes into the log directly
//! (`writes/plan/mod.rs`).
//!
//! A sequence cannot serve as the cursor, because transactions commit in a different order than
//! they draw their numbers. Instead, the SQL function `kv_advance()` numbers transactions after
//! they have committed, and stores these *positions* in `kv_commits`. A commit is readable only
//! once it has a position. The function finds new commits by comparing its snapshot with that of
//! the previous call. Writers therefore share no lock, and an open transaction delays no other. Any
//! node may call the function.
//!
//! The commits that one call finds are ordered by their last *step*, a number that each
//! statement draws from a sequence. A transaction draws its steps while it holds its row locks, so
//! a later writer of the same key always draws a higher one.
//!
//! `LISTEN` is not used, because `NOTIFY` takes a global lock that defeats group commit. Logical
//! decoding is not used, because it needs the replication privilege and a direct connection.
//!
//! A *history* is one unbroken series of numbered commits. `kv_advance()` discards the log and
//! begins a new history on its first call after the feed is turned on, and after the tables were
//! restored from a dump.
//!
//! # Cursors
//!
//! A cursor contains the position of a commit and its *stamp*, which is the time at which the
//! commit was numbered. If the commit's row is missing or has a different stamp, the cursor is
//! rejected. This one rule covers retention, other stores, restores, and failovers that lose
//! commits.
//!
//! # Readers
//!
//! While a node has waiting readers, one task polls the log and keeps recent commits in memory
//! (`tail.rs`). Readers that are further behind query the tables (`page_reader.rs`).

mod advance;
mod log;
mod logged_values;
mod numbering_calls;
mod page_builder;
mod page_reader;
mod reader;
mod recent_commits;
mod segment;
mod tail;
mod trim;
mod waiting_readers;

pub(super) use self::{reader::ChangeFeed, trim::FeedTrimmer};
