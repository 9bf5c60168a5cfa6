//! Reads gzip and zstd as streams, and writes them as self-contained chunks. The format is detected
//! from the file extension, or else from the magic bytes.
//!
//! Truncated or corrupt input always causes a descriptive error. It is never treated as a shorter
//! file.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    path::Path,
};

use flate2::{bufread::MultiGzDecoder, write::GzEncoder};

/// The buffer size for decompression.
const CHUNK_BYTES: usize = 128 << 10;
/// The base-2 logarithm of the largest accepted zstd window, which bounds the memory needed for
/// decompression.
const ZSTD_WINDOW_LOG_MAX: u32 = 26;
/// Lower than gzip's default of 6, because compression limits the speed of an export.
const GZIP_LEVEL: u32 = 3;
/// The default level of zstd.
const ZSTD_LEVEL: i32 = 3;

/// The compression format of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }

    /// Detects the format from a file extension.
    pub(crate) fn from_path(path: &Path) -> Self {
        let extension = path.extension().map(|extension| extension.to_ascii_lowercase());
        match extension.as_deref().and_then(|extension| extension.to_str()) {
            Some("gz" | "gzip") => Self::Gzip,
            Some("zst" | "zstd") => Self::Zstd,
            _ => Self::None,
        }
    }

    /// Detects the format from the magic bytes, which never occur at the start of valid text.
    pub(crate) fn from_magic_bytes(bytes: &[u8]) -> Self {
        match bytes {
            [0x1f, 0x8b, ..] => Self::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Self::Zstd,
            _ => Self::None,
        }
    }

    /// Wraps a reader so that it returns decompressed bytes.
    pub(crate) fn reader(
        self,
        inner: Box<dyn BufRead + Send>,
    ) -> io::Result<Box<dyn BufRead + Send>> {
        let decoder: Box<dyn Read + Send> = match self {
            Self::None => return Ok(inner),
            Self::Gzip => Box::new(MultiGzDecoder::new(inner)),
            Self::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(inner)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        };

        let reader = Decompressor { decoder, compression: self };
        Ok(Box::new(BufReader::with_capacity(CHUNK_BYTES, reader)))
    }

    /// Compresses bytes into one complete gzip member or zstd frame. A concatenation of these is a
    /// valid file, so the file can be truncated between any two.
    pub(crate) fn compress(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::None => Ok(bytes.to_vec()),
            Self::Gzip => {
                let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL));
                encoder.write_all(bytes)?;
                encoder.finish()
            }
            Self::Zstd => {
                let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
                compressor.include_checksum(true)?;
                compressor.compress(bytes)
            }
        }
    }
}

/// A reader that explains the errors of a decoder.
struct Decompressor {
    decoder: Box<dyn Read + Send>,
    compression: Compression,
}

impl Read for Decompressor {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.decoder.read(out).map_err(|error| {
            let is_from_file = error.raw_os_error().is_some();
            if is_from_file {
                error
            } else if error.kind() == io::ErrorKind::UnexpectedEof {
                truncated(self.compression.as_str())
            } else {
                corrupt(self.compression.as_str(), &error)
            }
        })
    }
}

fn truncated(kind: &str) -> io::Error {
    let text = format!(
        "the {kind} data ends in the middle of the stream, so the file is truncated; create or \
         download it again"
    );
    io::Error::new(io::ErrorKind::UnexpectedEof, text)
}

fn corrupt(kind: &str, reason: &io::Error) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the {kind} data is corrupt ({reason}); create or download the file again"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compressed(compression: Compression, bytes: &[u8]) -> Vec<u8> {
        compression.compress(bytes).expect("compression succeeds")
    }

    fn decompressed(compression: Compression, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        compression.reader(Box::new(io::Cursor::new(bytes.to_vec())))?.read_to_end(&mut out)?;
        Ok(out)
    }

    #[test]
    fn concatenated_frames_round_trip() {
        let bytes: Vec<u8> =
            (0..1_000_000_u32).map(|at| (at.wrapping_mul(at) >> 7) as u8).collect();
        for compression in [Compression::None, Compression::Gzip, Compression::Zstd] {
            let concatenated = [
                compressed(compression, &bytes),
                compressed(compression, b""),
                compressed(compression, b"end"),
            ]
            .concat();
            assert_eq!(
                decompressed(compression, &concatenated).expect("whole"),
                [&bytes[..], b"end"].concat(),
                "{compression:?}"
            );
        }
    }

    #[test]
    fn truncated_or_corrupt_input_is_an_error() {
        let bytes: Vec<u8> = (0..100_000_u32).map(|at| (at.wrapping_mul(at) >> 7) as u8).collect();
        for compression in [Compression::Gzip, Compression::Zstd] {
            let complete = compressed(compression, &bytes);
            assert_eq!(Compression::from_magic_bytes(&complete), compression);
            for end in [1, 10, complete.len() / 2, complete.len() - 1] {
                let error = decompressed(compression, &complete[..end])
                    .expect_err("the input is truncated");
                assert!(
                    error.to_string().contains("ends in the middle"),
                    "unexpected error for {compression:?} truncated to {end} bytes: {error}"
                );
            }
            let mut flipped = complete.clone();
            flipped[complete.len() / 2] ^= 0x55;
            let error = decompressed(compression, &flipped).expect_err("the input is corrupt");
            assert!(
                error.to_string().contains("corrupt") || error.to_string().contains("middle"),
                "unexpected error for {compression:?}: {error}"
            );
        }
    }
}
