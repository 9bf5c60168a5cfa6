//! The stored form of an entry, which is the value of a row in the `entries` table:
//!
//! ```text
//! format (1 byte), placement (1 byte), header, media type if any, value if inline
//! ```
//!
//! A value of up to 4 KiB is *inline*, which means that it is part of the record. A larger value is
//! *out of line*, in the `values` table.

use std::cmp::Ordering;

use kvstore_types::{DecodeError, Header, MediaType, Value};

use crate::log::commit_record::is_out_of_line;

/// The first byte of a record without a media type.
const RECORD_FORMAT: u8 = 1;
/// Like [`RECORD_FORMAT`], but the header is followed by a media type with a one-byte length
/// prefix.
const TYPED_RECORD_FORMAT: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValuePlacement {
    Inline = 0,
    OutOfLine = 1,
}

impl ValuePlacement {
    pub(crate) const fn of(value_len: u64) -> Self {
        if is_out_of_line(value_len) { Self::OutOfLine } else { Self::Inline }
    }
}

/// A decoded entry record, which borrows from the stored bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EntryRecord<'a> {
    pub(crate) header: Header,
    media_type: Option<&'a str>,
    /// The value, if it is stored inline.
    pub(crate) inline: Option<&'a [u8]>,
}

impl<'a> EntryRecord<'a> {
    pub(crate) fn encode(header: &Header, value: &Value, out: &mut Vec<u8>) {
        let format = if value.media_type.is_some() { TYPED_RECORD_FORMAT } else { RECORD_FORMAT };
        let placement = ValuePlacement::of(header.value_len);
        out.clear();
        out.extend_from_slice(&[format, placement as u8]);
        header.encode(out);

        if let Some(media_type) = &value.media_type {
            // A media type has at most 255 single-byte characters.
            out.push(media_type.as_str().len() as u8);
            out.extend_from_slice(media_type.as_str().as_bytes());
        }
        if placement == ValuePlacement::Inline {
            out.extend_from_slice(&value.bytes);
        }
    }

    /// Returns the media type of the value, if it has one. Decoding does not validate the media
    /// type, so an invalid one counts as absent and the value stays readable.
    pub(crate) fn media_type(&self) -> Option<MediaType> {
        self.media_type.and_then(|text| MediaType::new(text).ok())
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (&[format, placement], mut rest) =
            bytes.split_first_chunk().ok_or(DecodeError::Truncated)?;
        if !matches!(format, RECORD_FORMAT | TYPED_RECORD_FORMAT) {
            return Err(DecodeError::UnknownFormat(format));
        }

        let header = Header::decode(&mut rest)?;
        let media_type =
            if format == TYPED_RECORD_FORMAT { Some(take_media_type(&mut rest)?) } else { None };

        let inline = match decode_placement(placement)? {
            ValuePlacement::Inline => Some(rest),
            ValuePlacement::OutOfLine => None,
        };

        // The record ends with the value if that is inline, and with nothing otherwise.
        let expected_len = if inline.is_some() { header.value_len } else { 0 };
        match (rest.len() as u64).cmp(&expected_len) {
            Ordering::Less => Err(DecodeError::Truncated),
            Ordering::Equal => Ok(Self { header, media_type, inline }),
            Ordering::Greater => Err(DecodeError::TrailingBytes),
        }
    }
}

pub(super) const fn decode_placement(byte: u8) -> Result<ValuePlacement, DecodeError> {
    match byte {
        0 => Ok(ValuePlacement::Inline),
        1 => Ok(ValuePlacement::OutOfLine),
        _ => Err(DecodeError::OutOfRange),
    }
}

fn take_media_type<'a>(bytes: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    let (length, after_length) = bytes.split_first().ok_or(DecodeError::Truncated)?;
    let (text, after_text) =
        after_length.split_at_checked(usize::from(*length)).ok_or(DecodeError::Truncated)?;
    *bytes = after_text;
    std::str::from_utf8(text).map_err(|_| DecodeError::OutOfRange)
}

#[cfg(test)]
mod tests {
    use kvstore_types::{Revision, Timestamp};

    use super::*;
    use crate::{log::commit_record::INLINE_BYTES_MAX, tables::applied_tip::AppliedLogTip};

    fn header(value_len: u64) -> Header {
        Header {
            version: 3,
            revision: Revision(300),
            created_at: Timestamp::from_micros(1),
            updated_at: Timestamp::from_micros(2),
            expires_at: Some(Timestamp::from_micros(3)),
            value_len,
        }
    }

    /// Existing databases contain these exact bytes, so they must remain readable.
    #[test]
    fn original_record_format_is_stable() {
        let stored = [
            1, 0, 3, 0xac, 2, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0,
            0, 2, b'h', b'i',
        ];
        let mut written = Vec::new();
        EntryRecord::encode(&header(2), &"hi".into(), &mut written);
        assert_eq!(written, stored);
        assert_eq!(
            EntryRecord::decode(&stored),
            Ok(EntryRecord { header: header(2), media_type: None, inline: Some(b"hi") })
        );
    }

    #[test]
    fn media_type_follows_the_header() {
        let value = Value::from_stored("hi".into(), MediaType::new("a/b").ok());
        let mut written = Vec::new();
        EntryRecord::encode(&header(2), &value, &mut written);
        assert!(written.starts_with(&[2, 0]) && written.ends_with(b"\x03a/bhi"), "{written:?}");
        assert_eq!(
            EntryRecord::decode(&written).map(|record| record.media_type()),
            Ok(value.media_type.clone())
        );
        for end in 0..written.len() {
            assert!(
                EntryRecord::decode(&written[..end]).is_err(),
                "a record truncated to {end} bytes was accepted"
            );
        }
    }

    #[test]
    fn large_value_is_stored_out_of_line() {
        let value = Value::from(vec![7; INLINE_BYTES_MAX as usize + 1]);
        let header = header(value.len() as u64);
        let mut written = Vec::new();
        EntryRecord::encode(&header, &value, &mut written);
        assert_eq!(
            EntryRecord::decode(&written),
            Ok(EntryRecord { header, media_type: None, inline: None })
        );
    }

    #[test]
    fn corrupt_records_are_rejected() {
        let mut written = Vec::new();
        EntryRecord::encode(&header(2), &"hi".into(), &mut written);
        for end in 0..written.len() {
            assert!(
                EntryRecord::decode(&written[..end]).is_err(),
                "a record truncated to {end} bytes was accepted"
            );
        }
        written[0] = 9;
        assert_eq!(EntryRecord::decode(&written), Err(DecodeError::UnknownFormat(9)));
        assert_eq!(AppliedLogTip::decode(&[9]), Err(DecodeError::UnknownFormat(9)));
    }
}
