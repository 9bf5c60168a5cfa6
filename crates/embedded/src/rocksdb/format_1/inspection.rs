//! Tells the integrity check what is different about a database in data format 1. It changes
//! nothing on disk.

use std::path::Path;

use rocksdb::DB;

use super::{
    is_format_1,
    loss_check::{LogRemainder, TornTail, inspect_logs},
};

/// The findings about a database that has format 1. For any other database, this is empty.
#[derive(Default)]
pub(crate) struct Format1Inspection {
    is_unconverted: bool,
    /// The reason why RocksDB's own log is not intact, if it is not.
    pub(crate) log_problem: Option<String>,
    /// The locations of the torn writes at the end of that log.
    pub(crate) torn_writes: Vec<String>,
}

impl Format1Inspection {
    pub(crate) fn of(db: &DB, path: &Path, store: &str) -> Self {
        // If this read fails, the check of the position reports the problem.
        let is_unconverted = is_format_1(db).unwrap_or_default();
        let mut inspection = Self { is_unconverted, ..Self::default() };

        match inspect_logs(path, store, db.latest_sequence_number()) {
            Err(error) => inspection.log_problem = Some(error.to_string()),
            Ok(LogRemainder { missing: Some(missing), .. }) => {
                inspection.log_problem =
                    Some(format!("acknowledged writes are missing: {missing}"));
            }
            Ok(remainder) => {
                for TornTail { file, from } in remainder.torn {
                    inspection
                        .torn_writes
                        .push(format!("{} from offset {from} on", file.display()));
                }
            }
        }
        inspection
    }

    /// Returns whether this value of an index row is empty because the migration has not filled it
    /// yet.
    pub(crate) const fn awaits_migration(&self, value: &[u8]) -> bool {
        self.is_unconverted && value.is_empty()
    }
}
