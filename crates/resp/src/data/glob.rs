//! The glob patterns of Redis commands, with a limit on their length and matching time.

use kvstore_types::glob;

use crate::{data::deadline::Deadline, error::CommandError, limits::PATTERN_BYTES_MAX};

/// A pattern of bounded length.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Glob<'a>(&'a [u8]);

impl<'a> Glob<'a> {
    pub(crate) const ALL: Self = Self(b"*");

    pub(crate) fn new(pattern: &'a [u8]) -> Result<Self, CommandError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            let text = format!("ERR pattern must not exceed {PATTERN_BYTES_MAX} bytes");
            return Err(CommandError::over_limit("pattern size", text));
        }
        Ok(Self(pattern))
    }

    /// Returns the literal prefix that all matches share, truncated to valid UTF-8.
    pub(crate) fn prefix(self) -> String {
        let mut literal = Vec::new();
        let mut rest = self.0;
        loop {
            match rest {
                [] | [b'*' | b'?' | b'[', ..] => break,
                [b'\\', byte, after @ ..] | [byte, after @ ..] => {
                    literal.push(*byte);
                    rest = after;
                }
            }
        }

        literal.utf8_chunks().next().map_or("", |chunk| chunk.valid()).to_owned()
    }

    pub(crate) fn matches(self, name: &[u8]) -> bool {
        glob::matches(self.0, name)
    }

    /// Like [`Self::matches`], but checks a deadline. Use this for long names or many names,
    /// because the matching time can be proportional to the length of the pattern times the length
    /// of the name.
    pub(crate) fn matches_with_deadline(
        self,
        name: &[u8],
        deadline: &Deadline,
    ) -> Result<bool, CommandError> {
        glob::matches_with_check(self.0, name, || deadline.check())
    }
}
