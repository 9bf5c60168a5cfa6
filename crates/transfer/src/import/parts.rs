//! `Parts`: the lines of an input, or the items of a JSON array, one by one and each of bounded length.

use std::io::{self, BufRead};

use super::{
    array::{self, Found, Items},
    batcher::Batcher,
};
use crate::{limits::IMPORT_LINE_BYTES_MAX, text_encoding::without_mark};

/// A buffer that grew beyond this for one long part is let go after it.
const BUFFER_KEPT_BYTES: usize = 1 << 20;
/// From here on a buffer grows at once to what the longest part takes: doubling would hold it twice.
const BUFFER_LARGE_BYTES: usize = 1 << 20;

/// Reads an input part by part.
pub(super) struct Parts<'r> {
    reader: &'r mut dyn BufRead,
    /// What the input consists of here; none before the first look.
    kind: Option<Kind>,
    /// The bytes of a part, with its line break, or with all that stands before it in an array.
    raw: Vec<u8>,
    /// Where its text begins.
    from: usize,
}

enum Kind {
    Lines,
    Items(Items),
}

pub(super) enum Got {
    /// A line or an item.
    Part,
    /// A line without a line break.
    LastLine,
    /// Too long to be taken, and passed over if that was asked for.
    TooLong,
    /// The input ends within an array.
    CutOff,
    End,
}

impl<'r> Parts<'r> {
    pub(super) const fn new(reader: &'r mut dyn BufRead) -> Self {
        Self { reader, kind: None, raw: Vec::new(), from: 0 }
    }

    /// All bytes of the part that was read last.
    pub(super) fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Its text.
    pub(super) fn text(&self) -> &[u8] {
        let text = self.raw.get(self.from..).unwrap_or_default();
        if matches!(self.kind, Some(Kind::Items(_))) {
            array::without_separator(text)
        } else {
            text
        }
    }

    /// Reads the next part.
    pub(super) fn next(&mut self, batcher: &mut Batcher) -> io::Result<Got> {
        if self.raw.capacity() > BUFFER_KEPT_BYTES {
            self.raw = Vec::new();
        }
        self.raw.clear();
        self.from = 0;
        loop {
            let part = self.reader.fill_buf()?;
            if part.is_empty() {
                return Ok(self.at_end());
            }
            let found = match &mut self.kind {
                None => {
                    self.begin(batcher)?;
                    continue;
                }
                Some(kind) => kind.find(part),
            };
            let (bytes, ends) = match found {
                Found::Part(bytes) => (bytes, false),
                Found::Item(bytes) => (bytes, true),
                Found::End(bytes) => {
                    self.keep(bytes)?;
                    self.close(batcher)?;
                    continue;
                }
            };
            if self.raw.len() + bytes > IMPORT_LINE_BYTES_MAX {
                return self.pass_over(bytes, ends, batcher);
            }
            self.keep(bytes)?;
            if ends {
                return Ok(Got::Part);
            }
        }
    }

    /// Finds out what the input consists of from here on.
    fn begin(&mut self, batcher: &mut Batcher) -> io::Result<()> {
        let goes_on = batcher.is_resumed() && self.raw.is_empty();
        let beginning = self.reader.fill_buf()?;
        let opening = if goes_on {
            array::goes_on(beginning).then_some(0)
        } else {
            array::opening(beginning)
        };
        let before = opening.unwrap_or_else(|| beginning.len() - without_mark(beginning).len());
        self.keep(before)?;
        self.from = self.raw.len();
        if opening.is_some() {
            batcher.counts_items();
        }
        self.kind = Some(opening.map_or(Kind::Lines, |_| Kind::Items(Items::default())));
        Ok(())
    }

    /// Takes what says nothing after an array. Where more follows, it is an input of its own.
    fn close(&mut self, batcher: &mut Batcher) -> io::Result<()> {
        self.kind = None;
        loop {
            let part = self.reader.fill_buf()?;
            let (bytes, all) = (array::closing(part), part.len());
            if bytes == 0 {
                return Ok(());
            }
            if self.raw.len() + bytes > IMPORT_LINE_BYTES_MAX {
                batcher.pass(&self.raw);
                self.raw.clear();
            }
            self.keep(bytes)?;
            if bytes < all {
                return Ok(());
            }
        }
    }

    fn at_end(&mut self) -> Got {
        match self.kind.replace(Kind::Lines) {
            Some(Kind::Items(_)) => Got::CutOff,
            Some(Kind::Lines) if !self.raw.is_empty() => Got::LastLine,
            _ => Got::End,
        }
    }

    /// Keeps the next bytes of the reader's buffer.
    fn keep(&mut self, bytes: usize) -> io::Result<()> {
        if self.raw.capacity() - self.raw.len() < bytes && self.raw.len() > BUFFER_LARGE_BYTES {
            self.raw.reserve_exact(IMPORT_LINE_BYTES_MAX - self.raw.len());
        }
        self.raw.extend_from_slice(self.reader.fill_buf()?.get(..bytes).unwrap_or_default());
        self.reader.consume(bytes);
        Ok(())
    }

    /// Takes the rest of a part that is too long, without keeping it. Where a fault ends the import, it stays where it is.
    fn pass_over(
        &mut self,
        mut bytes: usize,
        mut ends: bool,
        batcher: &mut Batcher,
    ) -> io::Result<Got> {
        let raw = std::mem::take(&mut self.raw);
        if batcher.stops_at_faults() {
            return Ok(Got::TooLong);
        }
        batcher.pass(&raw);
        drop(raw);
        loop {
            batcher.pass(self.reader.fill_buf()?.get(..bytes).unwrap_or_default());
            self.reader.consume(bytes);
            let part = self.reader.fill_buf()?;
            if ends || part.is_empty() {
                return Ok(Got::TooLong);
            }
            (bytes, ends) = match self.kind.get_or_insert(Kind::Lines).find(part) {
                Found::Part(bytes) => (bytes, false),
                Found::Item(bytes) | Found::End(bytes) => (bytes, true),
            };
        }
    }
}

impl Kind {
    /// How many of these bytes belong to the part, and whether it ends there.
    fn find(&mut self, part: &[u8]) -> Found {
        match self {
            Self::Lines => memchr::memchr(b'\n', part)
                .map_or(Found::Part(part.len()), |at| Found::Item(at + 1)),
            Self::Items(items) => items.find(part),
        }
    }
}
