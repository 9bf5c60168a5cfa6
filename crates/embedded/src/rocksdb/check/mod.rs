//! The check of all that is stored: every record of every family is read and held against the rules of `layout.rs` and against what
//! other families say of it. Nothing is changed, and nothing that is damaged ends it.
//!
//! What must be found both ways, such as an entry and its value, is counted one way and looked up the other. Only where the counts
//! differ is it looked up both ways, so that a sound store is read once.
//!
//! Filters of tables are not read: damage there costs time and loses nothing.

mod entries;
mod index;
mod requests;
mod values;
mod walk;

use std::path::Path;

use kvstore_storage::{CheckObserver, CheckProgress, Checked, Finding, OpenError, Position};
use kvstore_types::{Header, Key, Revision, Timestamp};
use rocksdb::{ColumnFamily, DB, Options, ReadOptions};

use super::{
    families::{ENTRIES, FAMILIES, META, property_sum},
    format_1,
    tables::RocksTables,
};
use crate::{
    clock_discipline::{ClockRecord, SAVED},
    data_dir::{RAFT, data_directory, format_1_mark},
    durable::{
        database::{stored_meta, stored_tip},
        read_only::ReadOnlyDatabase,
    },
    limits::CHECK_MEMORY_MB,
    log::{
        commit_record::CommitRecord,
        wal::{RecordId, mark::Marked},
    },
    tables::{
        Tables as _,
        layout::{META_PREFIX, POSITION, Record},
    },
};

/// Checks the Raft log of a cluster node and returns the number of its entries. The arguments are the log's directory, the identity of the
/// store, and the last record that the storage engine has persisted.
pub type CheckLog = fn(&Path, &str, RecordId) -> std::io::Result<u64>;

/// Reads everything in a data directory that no process uses, and changes nothing. Damage is a finding, not an error. Blocks.
///
/// # Errors
/// The directory is in use, not ours, or of a newer version.
pub fn check_embedded(
    root: &Path,
    check_log: CheckLog,
    observer: &mut dyn CheckObserver,
) -> Result<Checked, OpenError> {
    let look = data_directory::look(root)?;
    if let Some(database) = &look.database {
        if root.join(RAFT).exists() {
            let mut checked =
                check_until(database, &look.identity, None, CHECK_MEMORY_MB, observer);
            check_cluster_log(root, &look.identity, database, check_log, &mut checked, observer);
            return Ok(checked);
        }
        let marked = Marked::read(root, &look.identity, database);
        if let Err(reason) = &marked
            && format_1_mark::acknowledged(database, &look.identity).is_none()
        {
            observer.note(format!(
                "{reason}, so it can't be told whether acknowledged writes are missing at the end"
            ));
        }
        return Ok(check_until(
            database,
            &look.identity,
            marked.ok().as_ref(),
            CHECK_MEMORY_MB,
            observer,
        ));
    }
    observer.note("no database was ever opened here, so there is nothing to read".into());
    Ok(Checked::default())
}

/// Checks the log that a node shares with the others of its cluster.
fn check_cluster_log(
    root: &Path,
    identity: &str,
    database: &Path,
    check_log: CheckLog,
    checked: &mut Checked,
    observer: &mut dyn CheckObserver,
) {
    // A database that can't be opened is a finding already.
    let Ok(Ok(tip)) =
        RocksTables::open_read_only(database, CHECK_MEMORY_MB).map(|tables| stored_tip(&tables))
    else {
        return;
    };
    match check_log(&root.join(RAFT), identity, tip.record) {
        Ok(entries) => checked.items += entries,
        Err(error) => {
            checked.findings += 1;
            observer.finding(Finding {
                place: "the cluster's log".into(),
                key: None,
                what: error.to_string(),
            });
        }
    }
}

/// The same for a database that lies in this directory, such as a checkpoint, with this much memory in MiB.
pub fn check_database(path: &Path, memory_mb: u64, observer: &mut dyn CheckObserver) -> Checked {
    check_until(path, "", None, memory_mb, observer)
}

/// Checks a database that must go as far as its mark says.
fn check_until(
    path: &Path,
    identity: &str,
    marked: Option<&Marked>,
    memory_mb: u64,
    observer: &mut dyn CheckObserver,
) -> Checked {
    let mut checked = Checked::default();
    let opened =
        ReadOnlyDatabase::<RocksTables>::open(path, identity, memory_mb).and_then(|opened| {
            let families =
                DB::list_cf(&Options::default(), path).map_err(super::errors::open_error)?;
            Ok((opened, families))
        });
    let (opened, families) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            checked.findings = 1;
            let what = format!("it can't be opened, so nothing in it was read: {}", reason(error));
            observer.finding(Finding {
                place: format!("the database {}", path.display()),
                key: None,
                what,
            });
            return checked;
        }
    };
    let mut check = Check {
        db: &opened.tables.db,
        observer,
        checked,
        progress: CheckProgress::default(),
        limit: Position { revision: Revision(u64::MAX), stamp: Timestamp::from_micros(i64::MAX) },
        apart: 0,
        expiring: 0,
        // Without a position that can be read, that is the finding.
        is_of_format_1: format_1::is_stored(&opened.tables.db).unwrap_or_default(),
    };
    check.families(&families);
    check.position(&opened.tables);
    check.log(&opened, marked);
    check.first_log(path, identity);
    check.meta();
    check.entries();
    check.values();
    check.expiry();
    check.requests();
    check.checked
}

/// What is wrong, without advice for those who want to serve.
fn reason(error: OpenError) -> String {
    match error {
        OpenError::Damaged(reason) | OpenError::Other(reason) => reason,
        error => error.to_string(),
    }
}

struct Check<'a> {
    db: &'a DB,
    observer: &'a mut dyn CheckObserver,
    checked: Checked,
    progress: CheckProgress,
    /// Nothing stored may be later than this.
    limit: Position,
    /// Entries whose value lies apart, and entries that expire.
    apart: u64,
    expiring: u64,
    /// Then records of indexes may be empty.
    is_of_format_1: bool,
}

/// What is known of the entry that another record belongs to.
enum Owner {
    Found(Header),
    Absent,
    /// It can't be read, which was reported with the entries.
    Unknown,
}

impl<'a> Check<'a> {
    fn finding(&mut self, place: &str, key: Option<&[u8]>, what: impl Into<String>) {
        self.checked.findings += 1;
        self.observer.finding(Finding {
            place: place.into(),
            key: key.map(<[u8]>::to_vec),
            what: what.into(),
        });
    }

    fn family(&self, name: &'static str) -> Option<&'a ColumnFamily> {
        self.db.cf_handle(name)
    }

    /// The log that a start would replay: whether it is whole, and goes as far as acknowledged writes did.
    fn log(&mut self, opened: &ReadOnlyDatabase<RocksTables>, marked: Option<&Marked>) {
        // A position that can't be read is a finding of its own.
        let Ok(end) = opened.reached() else { return };
        match (marked.and_then(|marked| marked.missing(end)), opened.log.damage()) {
            (Some(missing), None) => self.finding("the end", None, format!("acknowledged writes are missing: {missing}")),
            (Some(missing), Some(damage)) => self.finding("the log", None, format!("it is damaged: {damage}; {missing}")),
            (None, Some(damage)) if damage.is_followed => self.finding("the log", None, format!("it is damaged: {damage}")),
            (None, Some(damage)) => self.observer.note(format!(
                "the log ends in a write that was cut off, as a crash leaves it before it is acknowledged; the next start sets it aside: {damage}"
            )),
            (None, None) => {}
        }
        let read = opened.log.replay(|record| {
            self.checked.items += 1;
            self.checked.bytes += (record.heads.len() + record.values.len()) as u64;
            if let Err(error) = CommitRecord::decode(&record.heads, record.values) {
                self.finding("the log", None, format!("record {}: {error}", record.id.number));
            }
            std::io::Result::Ok(())
        });
        if let Err(error) = read {
            self.finding("the log", None, error.to_string());
        }
        if end.position != Position::default() {
            self.checked.position = Some(end.position);
        }
    }

    /// RocksDB's log in a database of format 1.
    fn first_log(&mut self, database: &Path, store: &str) {
        match format_1::look(database, store, self.db.latest_sequence_number()) {
            Ok(format_1::LogRemainder { missing: Some(missing), .. }) => {
                self.finding("the log", None, format!("acknowledged writes are missing: {missing}"));
            }
            Ok(format_1::LogRemainder { missing: None, torn }) => torn.iter().for_each(|torn| {
                self.observer.note(format!(
                    "the log ends in a write that was cut off, as a crash leaves it before it is acknowledged; the next start sets it aside: \
                     {} from offset {} on",
                    torn.file.display(),
                    torn.from
                ));
            }),
            Err(error) => self.finding("the log", None, error.to_string()),
        }
    }

    /// Families that are missing keep the database from opening; here are the unknown ones.
    fn families(&mut self, found: &[String]) {
        for name in found.iter().filter(|name| !FAMILIES.contains(&name.as_str())) {
            self.finding(name, None, "this version knows no such column family");
        }
        self.progress.items_expected = property_sum(self.db, "rocksdb.estimate-num-keys");
    }

    fn position(&mut self, tables: &RocksTables) {
        match stored_tip(tables).map(|tip| tip.position) {
            Ok(position) if position != Position::default() => {
                self.limit =
                    Position { stamp: position.stamp.max(latest_stamp(tables)), ..position };
            }
            Ok(_) => {
                let mut entries = self.iterator(ENTRIES);
                if let Some(entries) = &mut entries {
                    entries.seek_to_first();
                }
                if entries.is_some_and(|entries| entries.valid()) {
                    self.finding(
                        META,
                        Some(POSITION),
                        "the position is missing, so revisions can't be checked against it",
                    );
                }
            }
            Err(error) => self.finding(META, Some(POSITION), error.to_string()),
        }
    }

    fn meta(&mut self) {
        self.walk(META, &mut |check, key, _| {
            if key != POSITION && !key.starts_with(META_PREFIX.as_bytes()) {
                check.finding(META, Some(key), "this version knows no such record");
            }
        });
    }

    fn owner(&self, key: &Key) -> Owner {
        let Some(entries) = self.family(ENTRIES) else { return Owner::Unknown };
        match self.db.get_pinned_cf_opt(entries, key, &read_options()) {
            Ok(None) => Owner::Absent,
            Ok(Some(stored)) => {
                Record::decode(&stored).map_or(Owner::Unknown, |record| Owner::Found(record.header))
            }
            Err(_) => Owner::Unknown,
        }
    }

    fn check_revision(&mut self, place: &str, key: &[u8], revision: Revision) {
        let last = self.limit.revision;
        if revision > last || revision == Revision(0) {
            self.finding(
                place,
                Some(key),
                format!("it has revision {revision}; the store has given those from 1 to {last}"),
            );
        }
    }
}

/// The latest stamp that was given before store time went back, if it ever did.
fn latest_stamp(tables: &RocksTables) -> Timestamp {
    stored_meta(tables, SAVED)
        .ok()
        .flatten()
        .and_then(|bytes| ClockRecord::decode(&bytes).ok())
        .unwrap_or_default()
        .latest
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options
}
