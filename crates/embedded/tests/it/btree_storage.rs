//! A minimal storage engine that flushes one `BTreeMap` to one file. It shows that implementing
//! [`StorageEngine`] is enough to pass the conformance suite.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Write as _},
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use kvstore_conformance::{run_suite, unproven_store_clauses};
use kvstore_embedded::{
    DataDirectory, EmbeddedConfig, ReadMode, ScanRange, StorageEngine, Table, WriteSet,
    open_embedded_on,
};
use kvstore_storage::{EngineError, OpenError};
use kvstore_types::encoding::{Reader as _, Writer as _};

use crate::fixtures::EmbeddedFixture;

#[test]
fn minimal_storage_engine_conforms() {
    let report = run_suite(&|| {
        EmbeddedFixture::fixture_on("tables in a BTreeMap", open_embedded_on::<BTreeStorage>, None)
    });
    assert_eq!(
        unproven_store_clauses(&report),
        Vec::<&str>::new(),
        "clauses not covered by any passing case"
    );
}

const FILE: &str = "ROWS";

/// Each key starts with the number of its table.
type BTreeRows = Arc<BTreeMap<Vec<u8>, Bytes>>;

struct BTreeStorage {
    path: PathBuf,
    /// Copied on write if a snapshot still references the map.
    rows: Mutex<BTreeRows>,
    flushed: Mutex<BTreeRows>,
}

fn row_key(table: Table, key: &[u8]) -> Vec<u8> {
    [&[table as u8], key].concat()
}

fn save(rows: &BTreeRows, dir: &Path) -> io::Result<()> {
    let mut bytes = Vec::new();
    for (key, value) in rows.iter() {
        bytes.put_bytes(key);
        bytes.put_bytes(value);
    }
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(&bytes)?;
    file.as_file().sync_all()?;
    file.persist(dir.join(FILE))?;
    fs::File::open(dir)?.sync_all()
}

fn load(dir: &Path) -> Result<BTreeRows, EngineError> {
    let (bytes, mut rows) = (fs::read(dir.join(FILE))?, BTreeMap::new());
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        rows.insert(rest.take_bytes()?.to_vec(), Bytes::copy_from_slice(rest.take_bytes()?));
    }
    Ok(Arc::new(rows))
}

impl StorageEngine for BTreeStorage {
    type Snapshot<'a> = BTreeRows;
    type Value<'a> = Bytes;

    fn open(
        path: &Path,
        directory: &DataDirectory,
        _: &EmbeddedConfig,
        _: Option<&Self>,
    ) -> Result<Self, OpenError> {
        if directory.is_new() && !path.join(FILE).exists() {
            fs::create_dir_all(path)
                .and_then(|()| save(&BTreeRows::default(), path))
                .map_err(|error| OpenError::Other(error.to_string()))?;
        }
        Self::open_read_only(path, 0)
    }

    fn open_read_only(path: &Path, _: u64) -> Result<Self, OpenError> {
        let rows = load(path).map_err(|error| OpenError::Corrupt(error.to_string()))?;
        Ok(Self {
            path: path.to_owned(),
            flushed: Mutex::new(Arc::clone(&rows)),
            rows: Mutex::new(rows),
        })
    }

    fn snapshot(&self) -> BTreeRows {
        Arc::clone(&self.rows.lock().expect("no panic"))
    }

    fn get(
        &self,
        table: Table,
        key: &[u8],
        snapshot: Option<&BTreeRows>,
        _: ReadMode,
    ) -> Result<Option<Bytes>, EngineError> {
        let get = |rows: &BTreeRows| rows.get(&row_key(table, key)).cloned();
        Ok(snapshot.map_or_else(|| get(&self.rows.lock().expect("no panic")), get))
    }

    fn scan<B>(
        &self,
        table: Table,
        span: ScanRange,
        snapshot: Option<&BTreeRows>,
        _: ReadMode,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<B>, EngineError>,
    ) -> Result<Option<B>, EngineError> {
        if span.is_empty() {
            return Ok(None);
        }
        let rows = snapshot.cloned().unwrap_or_else(|| self.snapshot());
        let upper =
            span.upper.map_or_else(|| vec![table as u8 + 1], |upper| row_key(table, &upper));
        let mut range = rows.range(row_key(table, &span.lower)..upper);
        while let Some((key, value)) = if span.reverse { range.next_back() } else { range.next() } {
            if let ControlFlow::Break(found) = visit(key.split_at(1).1, value)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn write(&self, changes: &WriteSet) -> Result<(), EngineError> {
        let mut rows = self.rows.lock().expect("no panic");
        let rows = Arc::make_mut(&mut rows);
        changes.for_each_row(|table, key, value| {
            match value {
                Some(value) => rows.insert(row_key(table, key), Bytes::copy_from_slice(value)),
                None => rows.remove(&row_key(table, key)),
            };
        });
        Ok(())
    }

    fn flush(&self, _: bool) -> Result<(), EngineError> {
        let mut flushed = self.flushed.lock().expect("no panic");
        let rows = self.snapshot();
        save(&rows, &self.path).map_err(|error| EngineError::Write(error.to_string()))?;
        *flushed = rows;
        Ok(())
    }

    fn get_flushed(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.get(table, key, Some(&self.flushed.lock().expect("no panic")), ReadMode::Cached)
    }

    fn checkpoint(&self, path: &Path) -> Result<(), EngineError> {
        fs::create_dir(path)
            .and_then(|()| save(&self.snapshot(), path))
            .map_err(|error| EngineError::Write(error.to_string()))
    }

    fn used_bytes(&self) -> u64 {
        fs::metadata(self.path.join(FILE)).map_or(0, |file| file.len())
    }
}
