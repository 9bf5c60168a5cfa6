//! The `CURRENT` file, which names the active database in a data directory and the databases that
//! may be deleted.
//!
//! ```text
//! db-000002
//! removable db-000001
//! ```
//!
//! A database is deleted only if this file lists it as removable, because any other database may
//! hold the only copy of its data. For the same reason, nothing is guessed or deleted if the file
//! is missing, empty or malformed.

use std::{fs, io, path::Path};

use kvstore_storage::OpenError;

use super::open_errors::unusable;
use crate::disk::small_files::write_atomically;

pub(crate) const FIRST_DATABASE: &str = "db-000001";

pub(crate) const FILE: &str = "CURRENT";
const REMOVABLE: &str = "removable ";
const PREFIX: &str = "db-";
const DIGITS_MIN: usize = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CurrentFile {
    /// The name of the active database.
    pub(crate) database: String,
    /// Databases that have been replaced, and snapshots that were not fully installed.
    pub(super) removable: Vec<String>,
}

impl CurrentFile {
    pub(crate) fn first() -> Self {
        Self { database: FIRST_DATABASE.to_owned(), removable: Vec::new() }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(str::trim_end);
        let database = parse_database_name(lines.next()?)?;
        let removable = lines
            .map(|line| parse_database_name(line.strip_prefix(REMOVABLE)?))
            .collect::<Option<_>>()?;
        Some(Self { database, removable })
    }

    /// Atomically replaces the file.
    pub(crate) fn write(&self, root: &Path) -> io::Result<()> {
        let mut text = format!("{}\n", self.database);
        for name in &self.removable {
            text += &format!("{REMOVABLE}{name}\n");
        }

        write_atomically(&root.join(FILE), &text)
    }
}

/// Reads the file. Returns `None` if no database has ever been opened in this directory.
pub(crate) fn read(root: &Path) -> Result<Option<CurrentFile>, OpenError> {
    let bytes = match fs::read(root.join(FILE)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            check_never_opened(root)?;
            return Ok(None);
        }
        Err(error) => return Err(unusable(root, error)),
    };

    let text = String::from_utf8_lossy(&bytes);
    if let Some(current) = CurrentFile::parse(&text) {
        return Ok(Some(current));
    }

    let problem = if text.trim().is_empty() { "is empty" } else { "does not name a database" };
    let databases = databases(root).map_err(|error| unusable(root, error))?;
    Err(invalid_file_error(root, problem, &databases))
}

/// Fails unless the file may be missing. A first startup that was interrupted leaves at most the
/// first database, without this file.
fn check_never_opened(root: &Path) -> Result<(), OpenError> {
    let databases = databases(root).map_err(|error| unusable(root, error))?;
    if databases.iter().all(|name| name == FIRST_DATABASE) {
        return Ok(());
    }
    Err(invalid_file_error(root, "is missing", &databases))
}

fn invalid_file_error(root: &Path, problem: &str, databases: &[String]) -> OpenError {
    let path = root.join(FILE);
    let path = path.display();
    let advice = match databases {
        [] => "The directory contains no database, so restore a backup".to_owned(),
        [only] => format!(
            "If the rest of the directory is intact, write the name of the existing database to \
             the file and restart: echo {only} >'{path}'"
        ),
        several => format!(
            "Write the name of the database to serve to the file and restart. The directory \
             contains {}",
            several.join(", ")
        ),
    };

    OpenError::Incomplete(format!(
        "{path} {problem}, so kvstore cannot determine which database to serve. Nothing was \
         changed. {advice}"
    ))
}

/// Returns the names of all databases in a data directory, sorted by number.
pub(super) fn databases(root: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for file in fs::read_dir(root)? {
        let file_name = file?.file_name();
        if let Some(name) = file_name.to_str().and_then(parse_database_name) {
            names.push(name);
        }
    }

    names.sort_by_key(|name| database_number(name));
    Ok(names)
}

/// Returns the next unused database name.
pub(super) fn next_name(root: &Path) -> io::Result<String> {
    let last = databases(root)?.last().and_then(|name| database_number(name)).unwrap_or(0);
    let Some(next) = last.checked_add(1) else {
        return Err(io::Error::other(format!("no database name can follow {PREFIX}{last}")));
    };
    Ok(format!("{PREFIX}{next:0DIGITS_MIN$}"))
}

fn parse_database_name(text: &str) -> Option<String> {
    database_number(text).is_some().then(|| text.to_owned())
}

fn database_number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(PREFIX)?;
    let is_number = digits.len() >= DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { digits.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_database_number_is_an_error() {
        let root = tempfile::TempDir::new().expect("a directory");
        fs::create_dir(root.path().join(format!("{PREFIX}{}", u64::MAX))).expect("created");
        assert!(next_name(root.path()).is_err());
    }

    #[test]
    fn current_file_round_trips_and_rejects_invalid_names() {
        let root = tempfile::TempDir::new().expect("a directory");
        let current = CurrentFile {
            database: "db-000012".into(),
            removable: vec!["db-000011".into(), "db-000013".into()],
        };
        current.write(root.path()).expect("written");
        assert_eq!(read(root.path()).expect("readable"), Some(current));
        // The invalid inputs include truncated names, paths and an unknown line.
        for text in [
            "",
            "\n",
            "\0\0\0",
            "db-00001",
            "db-",
            "../db-000001",
            "/db-000001",
            "db-000001/..",
            "db-000001\nelse db-000002",
        ] {
            fs::write(root.path().join(FILE), text).expect("writable");
            assert!(
                matches!(read(root.path()), Err(OpenError::Incomplete(_))),
                "{text:?} was accepted"
            );
        }
        fs::write(root.path().join(FILE), "db-000001").expect("writable");
        assert_eq!(
            read(root.path()).expect("a missing final newline should be accepted"),
            Some(CurrentFile::first())
        );
    }
}
