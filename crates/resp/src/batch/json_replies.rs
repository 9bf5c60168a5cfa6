//! Encodes replies as the JSON of Upstash's REST API, which has the structure of RESP2.

use std::io::{self, Write};

use base64::{engine::general_purpose::STANDARD, write::EncoderWriter};
use bytes::Bytes;
use kvstore_service::{Budget, RedisBatch, RedisBatchMode, RejectionReason, Reservation};
use kvstore_structures::format_double;

use crate::{
    error::{CommandError, REPLY_TOO_LARGE},
    limits::{REPLIES_BYTES_MAX, SEND_BYTES},
    protocol::reply::{Reply, decode_strings, nest_pairs},
};

/// A response body that reserves memory as it grows. Each reply is followed by a comma.
pub(super) struct JsonReplies {
    json: Vec<u8>,
    reservation: Reservation,
    bytes_max: usize,
    is_array: bool,
    uses_base64: bool,
}

impl JsonReplies {
    pub(super) fn new(budget: &Budget, batch: &RedisBatch) -> Self {
        let is_array = batch.mode != RedisBatchMode::Single;
        Self {
            json: if is_array { vec![b'['] } else { Vec::new() },
            reservation: budget.empty_reservation(),
            // The replies need the rest of the budget until they have been encoded.
            bytes_max: REPLIES_BYTES_MAX.min(budget.limit() as usize / 2),
            is_array,
            uses_base64: batch.uses_base64,
        }
    }

    /// Appends a reply, or leaves the body unchanged if the reply does not fit.
    pub(super) fn push(&mut self, reply: Reply) -> Result<(), CommandError> {
        let start = self.json.len();
        self.write_result(reply).map_err(|error| {
            self.json.truncate(start);
            // Lower the limit. Otherwise each further command could encode an equally large reply,
            // only to have it discarded too.
            self.bytes_max = self.bytes_max.min(start + SEND_BYTES);

            match error.kind() {
                io::ErrorKind::OutOfMemory => RejectionReason::MemoryFull.into(),
                _ => REPLY_TOO_LARGE,
            }
        })
    }

    /// Appends an error even if the body is full, because every command needs a result.
    pub(super) fn push_short_error(&mut self, text: &str) {
        self.json.extend(format!("{{\"error\":{}}},", serde_json::Value::from(text)).bytes());
    }

    pub(super) fn finish(mut self) -> Bytes {
        self.json.pop_if(|last| *last == b',');
        if self.is_array {
            self.json.push(b']');
        }
        self.reservation.attach(self.json.into_boxed_slice().into())
    }

    fn write_result(&mut self, reply: Reply) -> io::Result<()> {
        if let Reply::Error(text) = &reply {
            self.write_all(b"{\"error\":")?;
            self.write_text(text)?;
        } else if reply == Reply::OK {
            // Upstash does not base64-encode this status.
            self.write_all(b"{\"result\":\"OK\"")?;
        } else {
            self.write_all(b"{\"result\":")?;
            self.write_value(reply)?;
        }

        self.write_all(b"},")
    }

    fn write_value(&mut self, reply: Reply) -> io::Result<()> {
        match reply {
            Reply::Null | Reply::NullArray => self.write_all(b"null"),
            Reply::Integer(number) => write!(self, "{number}"),
            Reply::Double(number) => self.write_string(format_double(number).as_bytes()),
            Reply::Status(bytes)
            | Reply::Error(bytes)
            | Reply::Bulk(bytes)
            | Reply::Decimal(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Verbatim(_, bytes) => self.write_string(&bytes),
            Reply::Strings(_, encoded) => self.write_value(decode_strings(&encoded)),
            Reply::PairMap(items) => self.write_value(Reply::Array(nest_pairs(items))),
            Reply::Array(items)
            | Reply::Set(items)
            | Reply::Map(items)
            | Reply::Push(items)
            | Reply::Pairs(items) => self.write_array(items),
        }
    }

    fn write_array(&mut self, items: Vec<Reply>) -> io::Result<()> {
        self.write_all(b"[")?;
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.write_all(b",")?;
            }
            self.write_value(item)?;
        }
        self.write_all(b"]")
    }

    // The encoder's buffer must stay out of the stack frames of the recursive `write_value`.
    #[inline(never)]
    fn write_string(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.uses_base64 {
            return self.write_base64(bytes);
        }
        if let Ok(text) = str::from_utf8(bytes) {
            return Ok(serde_json::to_writer(self, text)?);
        }

        // A pop has removed the only copy of these bytes, so they must arrive unchanged.
        self.write_all(b"{\"base64\":")?;
        self.write_base64(bytes)?;
        self.write_all(b"}")
    }

    fn write_base64(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(b"\"")?;
        let mut encoder = EncoderWriter::new(self, &STANDARD);
        encoder.write_all(bytes)?;
        encoder.finish()?.write_all(b"\"")
    }

    fn write_text(&mut self, bytes: &[u8]) -> io::Result<()> {
        Ok(serde_json::to_writer(self, &*String::from_utf8_lossy(bytes))?)
    }
}

impl Write for JsonReplies {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let total = self.json.len() + bytes.len();
        if total > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        // As on the Redis port, a small response needs no reservation.
        let needs_more_memory = total > SEND_BYTES && total as u64 > self.reservation.bytes();
        if needs_more_memory {
            let is_reserved = self.reservation.resize(total.next_multiple_of(SEND_BYTES) as u64);
            if !is_reserved {
                return Err(io::ErrorKind::OutOfMemory.into());
            }
        }

        self.json.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
