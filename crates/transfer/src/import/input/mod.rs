//! Opens the input of an import, which is a file or stdin and may be compressed. Supports skipping
//! to a saved offset.

pub(super) mod binary;
mod decoding;
mod observers;

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Seek},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::{Context, anyhow, bail, ensure};
use encoding_rs::{Encoding, UTF_8};
use tempfile::SpooledTempFile;

use self::{
    binary::{BINARY, is_rdb, starts_with_nul_line, unsupported_type},
    decoding::DecodingReader,
    observers::{BUFFER_BYTES, CountingReader, Tee},
};
use crate::{compression::Compression, files::read_error_message};

/// The error message for a line, row or value that is not UTF-8.
pub(super) const NOT_UTF_8: &str = "the text is not UTF-8. If the whole file has another encoding \
    and no byte order mark, start over and name that encoding, as in --encoding windows-1252. \
    Otherwise, correct the text and save it as UTF-8, which spreadsheets call \"CSV UTF-8\"";

pub(super) const UTF_8_BOM: &[u8] = "\u{feff}".as_bytes();

/// The number of bytes buffered in memory while looking ahead in a pipe. Any more is spooled to a
/// temporary file.
const SPOOL_MEMORY_BYTES: usize = 4 << 20;

/// The input, decompressed and decoded to UTF-8, without a byte order mark.
pub(super) struct ImportInput {
    reader: InputReader,
    /// The encoding that applies unless the input has a byte order mark.
    encoding: &'static Encoding,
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
    pub(super) fn open(path: &Path, encoding: &'static Encoding) -> anyhow::Result<Self> {
        if path.as_os_str() == "-" {
            Self::open_stdin(encoding)
        } else {
            Self::open_file(path, encoding)
        }
    }

    fn open_stdin(encoding: &'static Encoding) -> anyhow::Result<Self> {
        let bytes_read = Arc::new(AtomicU64::new(0));
        let mut stdin = CountingReader::buffered(io::stdin(), &bytes_read);

        let compression =
            Compression::from_magic_bytes(stdin.fill_buf().context("cannot read stdin")?);
        let reader = InputReader::Stream(compression.reader(Box::new(stdin))?);
        let reader = reader.decoded(encoding).map_err(nothing_stored)?;
        Ok(Self { reader, encoding, path: None, bytes: None, bytes_read })
    }

    fn open_file(path: &Path, encoding: &'static Encoding) -> anyhow::Result<Self> {
        let file = File::open(path).with_context(|| read_error_message(path))?;
        let metadata = file.metadata().with_context(|| read_error_message(path))?;
        ensure!(!metadata.is_dir(), "{} is a directory; specify a file", path.display());

        let bytes_read = Arc::new(AtomicU64::new(0));
        let mut file = CountingReader::buffered(file, &bytes_read);

        // If the file extension does not indicate compression, detect it from the magic bytes.
        let compression = match Compression::from_path(path) {
            Compression::None => Compression::from_magic_bytes(
                file.fill_buf().with_context(|| read_error_message(path))?,
            ),
            by_extension => by_extension,
        };

        let is_regular = metadata.is_file();
        let reader = if is_regular && compression == Compression::None {
            InputReader::File(file)
        } else {
            InputReader::Stream(compression.reader(Box::new(file))?)
        };

        Ok(Self {
            reader: reader.decoded(encoding).map_err(nothing_stored)?,
            encoding,
            path: is_regular.then(|| path.to_owned()),
            bytes: is_regular.then_some(metadata.len()),
            bytes_read,
        })
    }

    /// Opens a regular file a second time.
    pub(super) fn reopen(&self) -> anyhow::Result<Self> {
        Self::open_file(self.path.as_deref().context("the input is not a file")?, self.encoding)
    }

    /// Lets `inspect` read from the start of the input and then rewinds. Must be called before
    /// anything else is read.
    pub(super) fn look_ahead<T>(
        &mut self,
        inspect: impl FnOnce(&mut dyn BufRead) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        // A regular file can be opened again. Any other input must be recorded as it is read.
        if let Some(path) = &self.path {
            return inspect(Self::open(path, self.encoding)?.reader());
        }

        let mut spool = SpooledTempFile::new(SPOOL_MEMORY_BYTES);
        let tee = Tee { inner: self.reader(), spool: &mut spool, bytes: 0 };
        let found = inspect(&mut BufReader::with_capacity(BUFFER_BYTES, tee))?;

        // Later reads return the spooled bytes first, and then the rest of the input.
        spool.rewind()?;
        let placeholder = InputReader::Stream(Box::new(io::empty()));
        let rest = std::mem::replace(&mut self.reader, placeholder).into_stream();
        let spooled = BufReader::with_capacity(BUFFER_BYTES, spool);
        self.reader = InputReader::Stream(Box::new(spooled.chain(rest)));

        Ok(found)
    }

    pub(super) fn reader(&mut self) -> &mut (dyn BufRead + Send) {
        self.reader.as_buffered()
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
    /// Converts the input to UTF-8, and rejects an input that is neither text nor an RDB file.
    ///
    /// UTF-8 is passed on unchecked, because the parsers validate it. A resumed import can then
    /// seek in a file, and `--skip-invalid` can skip a single malformed line.
    fn decoded(mut self, encoding: &'static Encoding) -> anyhow::Result<Self> {
        let beginning = self.peek()?;
        if is_rdb(beginning) {
            ensure!(encoding == UTF_8, "the input is an RDB file and not text; omit --encoding");
            return Ok(self);
        }
        if let Some(description) = unsupported_type(beginning) {
            bail!("the input is {description}");
        }

        let encoding = Encoding::for_bom(beginning).map_or(encoding, |(marked, _)| marked);
        if encoding != UTF_8 {
            self = Self::Stream(Box::new(DecodingReader::buffered(self.into_stream(), encoding)));
        }

        // This also removes the second mark that iconv adds when it converts a marked file.
        if self.peek()?.starts_with(UTF_8_BOM) {
            self.as_buffered().consume(UTF_8_BOM.len());
        }
        ensure!(!starts_with_nul_line(self.peek()?), "the input is {BINARY}");
        Ok(self)
    }

    fn peek(&mut self) -> anyhow::Result<&[u8]> {
        self.as_buffered().fill_buf().context("cannot read the input")
    }

    fn as_buffered(&mut self) -> &mut (dyn BufRead + Send) {
        match self {
            Self::File(file) => file,
            Self::Stream(stream) => stream,
        }
    }

    fn into_stream(self) -> Box<dyn BufRead + Send> {
        match self {
            Self::File(file) => Box::new(file),
            Self::Stream(stream) => stream,
        }
    }
}

/// Completes an error that occurred before the first entry was read.
pub(super) fn nothing_stored(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}; nothing was stored; it is safe to run the import again")
}
