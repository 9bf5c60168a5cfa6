//! Opens the input of an import, which is a file or stdin and may be compressed. Supports skipping
//! to a saved offset.

pub(super) mod binary;
mod observers;

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::{Context, anyhow, bail, ensure};
use tempfile::SpooledTempFile;

use self::{
    binary::unsupported_type,
    observers::{BUFFER_BYTES, CountingReader, Tee},
};
use crate::{
    compression::Compression,
    files::read_error_message,
    text_encoding::{Utf8Reader, detect_utf_16},
};

/// The number of bytes buffered in memory while looking ahead in a pipe. Any more is spooled to a
/// temporary file.
const SPOOL_MEMORY_BYTES: usize = 4 << 20;

/// The input, decompressed and decoded to UTF-8.
pub(super) struct ImportInput {
    reader: InputReader,
    /// The path, if the input is a regular file and can therefore be opened again.
    path: Option<PathBuf>,
    /// The size of the file on disk, if known.
    pub(super) bytes: Option<u64>,
    /// The number of bytes read from the file so far.
    pub(super) bytes_read: Arc<AtomicU64>,
}

enum InputReader {
    File(BufReader<CountingReader<File>>),
    Stream(Box<dyn BufRead + Send>),
}

impl ImportInput {
    /// Opens a file; `-` is stdin.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        if path.as_os_str() == "-" { Self::open_stdin() } else { Self::open_file(path) }
    }

    fn open_stdin() -> anyhow::Result<Self> {
        let bytes_read = Arc::new(AtomicU64::new(0));
        let mut stdin = CountingReader::buffered(io::stdin(), &bytes_read);

        let compression =
            Compression::from_magic_bytes(stdin.fill_buf().context("cannot read stdin")?);
        let reader = InputReader::decoding(compression.reader(Box::new(stdin))?)?;
        Ok(Self { reader, path: None, bytes: None, bytes_read })
    }

    fn open_file(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path).with_context(|| read_error_message(path))?;
        let metadata = file.metadata().with_context(|| read_error_message(path))?;
        ensure!(!metadata.is_dir(), "{} is a directory; specify a file", path.display());

        let bytes_read = Arc::new(AtomicU64::new(0));
        let mut file = CountingReader::buffered(file, &bytes_read);

        // If the file extension does not indicate compression, detect it from the magic bytes.
        let compression = match Compression::from_path(path) {
            Compression::None => Compression::from_magic_bytes(peek(&mut file, path)?),
            by_extension => by_extension,
        };

        let is_regular = metadata.is_file();
        let is_seekable = is_regular
            && compression == Compression::None
            && detect_utf_16(peek(&mut file, path)?).is_none();
        let reader = if is_seekable {
            check_file_type(&mut file).map_err(nothing_stored)?;
            InputReader::File(file)
        } else {
            InputReader::decoding(compression.reader(Box::new(file))?)?
        };

        Ok(Self {
            reader,
            path: is_regular.then(|| path.to_owned()),
            bytes: is_regular.then_some(metadata.len()),
            bytes_read,
        })
    }

    /// Lets `inspect` read from the start of the input and then rewinds. Must be called before
    /// anything else is read.
    pub(super) fn look_ahead<T>(
        &mut self,
        inspect: impl FnOnce(&mut dyn BufRead) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        // A regular file can be opened again. Any other input must be recorded as it is read.
        if let Some(path) = &self.path {
            return inspect(Self::open(path)?.reader());
        }

        let mut spool = SpooledTempFile::new(SPOOL_MEMORY_BYTES);
        let tee = Tee { inner: self.reader(), spool: &mut spool, bytes: 0 };
        let found = inspect(&mut BufReader::with_capacity(BUFFER_BYTES, tee))?;

        // Later reads return the spooled bytes first, and then the rest of the input.
        spool.rewind()?;
        let placeholder = InputReader::Stream(Box::new(io::empty()));
        let rest: Box<dyn BufRead + Send> = match std::mem::replace(&mut self.reader, placeholder) {
            InputReader::File(file) => Box::new(file),
            InputReader::Stream(stream) => stream,
        };
        let spooled = BufReader::with_capacity(BUFFER_BYTES, spool);
        self.reader = InputReader::Stream(Box::new(spooled.chain(rest)));

        Ok(found)
    }

    pub(super) fn reader(&mut self) -> &mut (dyn BufRead + Send) {
        match &mut self.reader {
            InputReader::File(file) => file,
            InputReader::Stream(stream) => stream,
        }
    }

    /// Skips bytes. If the input ends first, the next read returns end of file.
    pub(super) fn skip(&mut self, bytes: u64) -> io::Result<()> {
        match &mut self.reader {
            InputReader::File(file) => file.seek_relative(i64::try_from(bytes).unwrap_or(i64::MAX)),
            InputReader::Stream(stream) => {
                io::copy(&mut stream.take(bytes), &mut io::sink()).map(drop)
            }
        }
    }

    /// Hashes the next `bytes` bytes. Also returns whether that many bytes were available.
    pub(super) fn hash(&mut self, bytes: u64) -> io::Result<(blake3::Hash, bool)> {
        let mut hasher = blake3::Hasher::new();
        let read = io::copy(&mut self.reader().take(bytes), &mut hasher)?;
        Ok((hasher.finalize(), read == bytes))
    }
}

impl InputReader {
    fn decoding(mut decompressed: Box<dyn BufRead + Send>) -> anyhow::Result<Self> {
        check_file_type(&mut decompressed).map_err(nothing_stored)?;
        Ok(Self::Stream(Box::new(Utf8Reader::new(decompressed))))
    }
}

/// Completes an error that occurred before the first entry was read.
pub(super) fn nothing_stored(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}; nothing was stored; it is safe to run the import again")
}

/// Returns the next bytes of a file without consuming them.
fn peek<'a>(file: &'a mut impl BufRead, path: &Path) -> anyhow::Result<&'a [u8]> {
    file.fill_buf().with_context(|| read_error_message(path))
}

fn check_file_type(reader: &mut dyn BufRead) -> anyhow::Result<()> {
    match unsupported_type(reader.fill_buf().context("cannot read the input")?) {
        Some(description) => bail!("the input is {description}"),
        None => Ok(()),
    }
}
