//! Checks the list of column families and the names of the rows in the `meta` table.

use rocksdb::DB;

use super::{database::CheckedDatabase, report::CheckReport};
use crate::{
    rocksdb::column_families::{COLUMN_FAMILIES, META, property_sum},
    tables::layout::{META_PREFIX, POSITION_KEY},
};

/// Reports unknown column families. A missing one would have prevented the database from
/// opening.
pub(super) fn check_column_families(db: &DB, report: &mut CheckReport<'_>, found: &[String]) {
    for name in found.iter().filter(|name| !COLUMN_FAMILIES.contains(&name.as_str())) {
        report.finding(name, None, "this version knows no such column family");
    }
    report.expect_items(property_sum(db, "rocksdb.estimate-num-keys"));
}

pub(super) fn check_meta(database: &CheckedDatabase<'_>, report: &mut CheckReport<'_>) {
    database.walk(report, META, &mut |report, key, _| {
        if key != POSITION_KEY && !key.starts_with(META_PREFIX.as_bytes()) {
            report.finding(META, Some(key), "this version knows no such record");
        }
    });
}
