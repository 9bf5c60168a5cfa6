//! Recognizes an invalid line that must not be skipped, because it may belong to a collection.
//!
//! Skipping such a line could leave a gap in the collection. If the collection's first line were
//! skipped, the remaining lines would extend the key's old value instead of replacing it. Only the
//! neighboring lines can show whether an invalid line is part of a collection.

use crate::import::record::ParsedLine;

#[derive(Default)]
pub(super) struct GapDetector {
    previous_line: PreviousLine,
}

/// The kind of the last line that was not blank.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum PreviousLine {
    Append,
    Invalid,
    #[default]
    Other,
}

/// The invalid line that would leave a gap.
pub(super) enum CollectionGap<'a> {
    ThisLine { reason: &'a str },
    PreviousLine,
}

impl GapDetector {
    /// Call this for each line, in the order of the input.
    pub(super) fn check<'a>(&mut self, line: &'a ParsedLine<'_>) -> Result<(), CollectionGap<'a>> {
        match line {
            ParsedLine::Blank => {}
            ParsedLine::InvalidAppend(reason) => return Err(CollectionGap::ThisLine { reason }),
            ParsedLine::Invalid(reason) => {
                if self.previous_line == PreviousLine::Append {
                    return Err(CollectionGap::ThisLine { reason });
                }
                self.previous_line = PreviousLine::Invalid;
            }
            ParsedLine::Append(request) => {
                let continues_collection = !request.options.replace;
                if continues_collection && self.previous_line == PreviousLine::Invalid {
                    return Err(CollectionGap::PreviousLine);
                }
                self.previous_line = PreviousLine::Append;
            }
            _ => self.previous_line = PreviousLine::Other,
        }
        Ok(())
    }

    /// Records that the collection is complete, so the next line cannot belong to it.
    pub(super) const fn end_collection(&mut self) {
        self.previous_line = PreviousLine::Other;
    }
}
