//! Converts a stream from another encoding to UTF-8. Malformed text is an error, whereas the reader
//! of `encoding_rs_io` would silently replace it with U+FFFD.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding};

use super::observers::BUFFER_BYTES;

pub(super) struct DecodingReader<R> {
    inner: R,
    decoder: Decoder,
    bytes_read: u64,
    state: DecodingState,
}

enum DecodingState {
    Reading,
    Finished,
    /// The text before this offset has been returned. Every further read fails, so that a caller
    /// that only looks ahead cannot make the import skip the error.
    Malformed {
        offset: u64,
    },
}

impl<R: BufRead> DecodingReader<R> {
    /// The decoder needs space for a whole character, which the buffer guarantees.
    pub(super) fn buffered(inner: R, encoding: &'static Encoding) -> BufReader<Self> {
        let decoder = encoding.new_decoder();
        let reader = Self { inner, decoder, bytes_read: 0, state: DecodingState::Reading };
        BufReader::with_capacity(BUFFER_BYTES, reader)
    }

    /// Returns the number of bytes written, which is 0 if the chunk has no whole character.
    fn decode_chunk(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let chunk = self.inner.fill_buf()?;
        let is_last = chunk.is_empty();
        let (result, read, written) =
            self.decoder.decode_to_utf8_without_replacement(chunk, out, is_last);
        self.inner.consume(read);
        self.bytes_read += read as u64;

        match result {
            DecoderResult::Malformed(length, read_after) => {
                let offset = self.bytes_read.saturating_sub(u64::from(length + read_after));
                self.state = DecodingState::Malformed { offset };
            }
            DecoderResult::InputEmpty if is_last => self.state = DecodingState::Finished,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
        }
        Ok(written)
    }
}

impl<R: BufRead> Read for DecodingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let written = match self.state {
                DecodingState::Reading => self.decode_chunk(out)?,
                DecodingState::Finished => return Ok(0),
                DecodingState::Malformed { offset } => {
                    let message = format!(
                        "the text is not valid {} at byte {offset}; check that the input is \
                         complete, and that its byte order mark or --encoding is correct",
                        self.decoder.encoding().name()
                    );
                    return Err(io::Error::new(io::ErrorKind::InvalidData, message));
                }
            };

            // Returning 0 would signal the end of the input.
            if written > 0 {
                return Ok(written);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use encoding_rs::{SHIFT_JIS, UTF_16BE, UTF_16LE};

    use super::*;

    /// The buffer is so small that every character spans several chunks.
    fn reader(bytes: &[u8], encoding: &'static Encoding) -> impl Read {
        DecodingReader::buffered(BufReader::with_capacity(1, bytes), encoding)
    }

    #[test]
    fn characters_may_span_chunks() {
        let text = "ké 🦀".repeat(BUFFER_BYTES / 4);
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();

        let in_one_chunk = DecodingReader::buffered(&bytes[..], UTF_16BE);
        assert!(io::read_to_string(in_one_chunk).expect("text") == text);
        assert_eq!(io::read_to_string(reader(&bytes[..10], UTF_16BE)).expect("text"), "ké 🦀");
    }

    #[test]
    fn every_read_fails_after_the_text_before_a_malformed_character() {
        for (bytes, encoding, place) in [
            (&b"a\0b"[..], UTF_16LE, "UTF-16LE at byte 2"),
            (b"a\0\0\xd8", UTF_16LE, "UTF-16LE at byte 2"),
            (b"a\0\0\xd8b\0", UTF_16LE, "UTF-16LE at byte 2"),
            (b"a\x93", SHIFT_JIS, "Shift_JIS at byte 1"),
            (b"a\xffb", SHIFT_JIS, "Shift_JIS at byte 1"),
        ] {
            let mut reader = reader(bytes, encoding);
            let mut text = Vec::new();
            for _ in 0..2 {
                let error = reader.read_to_end(&mut text).expect_err("malformed text");
                assert!(error.to_string().contains(place), "{bytes:?}: {error}");
                assert_eq!(text, b"a");
            }
        }
    }
}
