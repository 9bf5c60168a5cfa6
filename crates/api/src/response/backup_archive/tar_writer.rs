//! Writes a backup as a tar archive: the manifest, the data files, and a list of their checksums.

use std::io::{self, BufReader, Read, Write};

use kvstore_service::PreparedBackup;
use kvstore_types::{
    backup::{ChecksumHasher, ChecksumList, MANIFEST, SUMS},
    limits::BACKUP_PIECE_BYTES,
};

use super::chunk_writer::ChunkWriter;

pub(super) fn write_archive(backup: &PreparedBackup, out: ChunkWriter<'_>) -> io::Result<()> {
    let manifest = backup.manifest();
    let mut archive = TarWriter {
        tar: tar::Builder::new(out),
        checksums: ChecksumList::default(),
        mtime: u64::try_from(manifest.stamp().as_micros() / 1_000_000).unwrap_or(0),
    };

    let manifest_json = manifest.to_json();
    archive.append(MANIFEST, manifest_json.len() as u64, &*manifest_json)?;
    for file in &manifest.files {
        let path = file.path();
        let contents = BufReader::with_capacity(BACKUP_PIECE_BYTES, backup.open(file)?);
        archive.append(&path, file.bytes, contents)?;
    }
    archive.finish()
}

struct TarWriter<'a> {
    tar: tar::Builder<ChunkWriter<'a>>,
    checksums: ChecksumList,
    /// The modification time of the tar entries, in Unix seconds.
    mtime: u64,
}

impl TarWriter<'_> {
    fn append(&mut self, path: &str, bytes: u64, contents: impl Read) -> io::Result<()> {
        let mut contents =
            ChecksumReader { inner: contents.take(bytes), hasher: ChecksumHasher::default() };

        let mut header = tar::Header::new_gnu();
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(self.mtime);
        self.tar.append_data(&mut header, path, &mut contents)?;

        let missing = contents.inner.limit();
        if missing > 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("{path} ended {missing} bytes early"),
            ));
        }

        self.checksums.add(path, contents.hasher.finish());
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        let checksums = self.checksums.to_text();
        self.append(SUMS, checksums.len() as u64, checksums.as_bytes())?;
        self.tar.into_inner()?.flush()
    }
}

/// A reader that computes the checksum of the bytes that pass through it.
struct ChecksumReader<R> {
    inner: io::Take<R>,
    hasher: ChecksumHasher,
}

impl<R: Read> Read for ChecksumReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        let filled = buffer
            .get(..length)
            .ok_or_else(|| io::Error::other("a read returned more bytes than its buffer holds"))?;
        self.hasher.update(filled);
        Ok(length)
    }
}
