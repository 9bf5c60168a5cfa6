//! `RebuiltLog`: a log that a restore writes from records that have their ids already. It is synced file by file, not record by record.

use std::{
    fs::File,
    io::{self, BufWriter, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

use kvstore_storage::create_private_dir;

use super::{
    record::{ALIGNMENT, HEADER_BYTES, Header, RecordId},
    segment::{FIRST_RECORD, Name, SEGMENT_BYTES},
};

const BUFFER_BYTES: usize = 1 << 20;

pub(crate) struct RebuiltLog {
    dir: PathBuf,
    store: String,
    last: RecordId,
    name: Name,
    file: BufWriter<File>,
    /// Where the next record goes.
    at: u64,
}

impl RebuiltLog {
    /// Begins a log that goes on from tables which end with this record.
    pub(crate) fn begin(dir: &Path, store: &str, last: RecordId) -> io::Result<Self> {
        create_private_dir(dir)?;
        let name = Name::new(dir, store, 1);
        Ok(Self { dir: dir.to_owned(), store: store.to_owned(), last, file: create(&name, store)?, name, at: FIRST_RECORD })
    }

    pub(crate) fn append(&mut self, id: RecordId, heads: &[u8], values: &[u8]) -> io::Result<()> {
        if id.number != self.last.number + 1 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("record {} follows record {}", id.number, self.last.number)));
        }
        let header = Header {
            id,
            predecessor_run: self.last.run,
            heads_len: u32::try_from(heads.len()).map_err(io::Error::other)?,
            heads_sum: crc32c::crc32c(heads),
            values_len: values.len() as u64,
            values_sum: crc32c::crc32c(values),
        };
        let bytes = header.record_bytes();
        if self.at > FIRST_RECORD && self.at + bytes > SEGMENT_BYTES {
            self.sync()?;
            self.name = Name::new(&self.dir, &self.store, self.name.number + 1);
            (self.file, self.at) = (create(&self.name, &self.store)?, FIRST_RECORD);
        }
        let zeros = [0; ALIGNMENT as usize];
        let padding = zeros.get(..bytes as usize - HEADER_BYTES - heads.len() - values.len()).unwrap_or_default();
        [&header.encode(self.name.seed(self.at)), heads, values, padding].into_iter().try_for_each(|part| self.file.write_all(part))?;
        (self.last, self.at) = (id, self.at + bytes);
        Ok(())
    }

    /// Makes all that was appended durable.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_all()
    }
}

fn create(name: &Name, store: &str) -> io::Result<BufWriter<File>> {
    let mut file = name.create(store)?;
    file.seek(SeekFrom::Start(FIRST_RECORD))?;
    Ok(BufWriter::with_capacity(BUFFER_BYTES, file))
}
