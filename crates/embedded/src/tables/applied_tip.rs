//! The encoding of the one row in the `meta` table that says how much of the log the storage engine
//! contains.

use kvstore_storage::Position;
use kvstore_types::{
    DecodeError, Revision,
    encoding::{Reader as _, Writer as _},
};

use crate::log::wal::RecordId;

/// The first byte of a stored `AppliedLogTip`.
const POSITION_FORMAT: u8 = 2;
/// The first byte of a tip that is only read, never written. Such a tip has a revision, a timestamp
/// and `idempotency_bytes`, with eight bytes each, and no log record ID.
const FIRST_POSITION_FORMAT: u8 = 1;

/// The *tip* of the applied log: the last applied record and the store's counters after that
/// record. The storage engine saves the tip with each write, so that startup knows where to begin
/// replaying the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct AppliedLogTip {
    pub(crate) position: Position,
    /// The last applied log record.
    pub(crate) record: RecordId,
    pub(crate) idempotency_bytes: u64,
}

impl AppliedLogTip {
    pub(crate) fn is_format_1(stored: &[u8]) -> bool {
        stored.first() == Some(&FIRST_POSITION_FORMAT)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![POSITION_FORMAT];
        out.put_varint(self.position.revision.0);
        out.put_time(self.position.stamp);
        out.put_varint(self.record.number);
        out.put_varint(self.record.incarnation);
        out.put_varint(self.idempotency_bytes);
        out
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let bytes = &mut bytes;
        let tip = match bytes.take_u8()? {
            FIRST_POSITION_FORMAT => Self::take_format_1(bytes)?,
            POSITION_FORMAT => Self::take_format_2(bytes)?,
            format => return Err(DecodeError::UnknownFormat(format)),
        };
        if bytes.is_empty() { Ok(tip) } else { Err(DecodeError::TrailingBytes) }
    }

    fn take_format_1(bytes: &mut &[u8]) -> Result<Self, DecodeError> {
        let revision = Revision(u64::from_le_bytes(bytes.take_array()?));
        let position = Position { revision, stamp: bytes.take_time()? };
        let idempotency_bytes = u64::from_le_bytes(bytes.take_array()?);
        Ok(Self { position, record: RecordId::default(), idempotency_bytes })
    }

    fn take_format_2(bytes: &mut &[u8]) -> Result<Self, DecodeError> {
        let revision = Revision(bytes.take_varint()?);
        let position = Position { revision, stamp: bytes.take_time()? };
        let record = RecordId { number: bytes.take_varint()?, incarnation: bytes.take_varint()? };
        let idempotency_bytes = bytes.take_varint()?;
        Ok(Self { position, record, idempotency_bytes })
    }
}

#[cfg(test)]
mod tests {
    use kvstore_types::Timestamp;

    use super::*;

    #[test]
    fn format_1_position_is_decoded() {
        let stored = [1, 7, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        let position = Position { revision: Revision(7), stamp: Timestamp::from_micros(8) };
        assert_eq!(
            AppliedLogTip::decode(&stored),
            Ok(AppliedLogTip { position, record: RecordId::default(), idempotency_bytes: 9 })
        );
        assert_eq!(AppliedLogTip::decode(&stored[..24]), Err(DecodeError::Truncated));
        assert_eq!(
            AppliedLogTip::decode(&[&stored[..], &[0]].concat()),
            Err(DecodeError::TrailingBytes)
        );
    }
}
